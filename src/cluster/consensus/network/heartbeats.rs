//! Heartbeats of the leader.
//!
//! The Raft library waits for each heartbeat before it sends the next one to the same follower. Here, heartbeats
//! overlap, so a follower hears from its leader once per interval, whatever the round trip and the speed of its disk.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use openraft::{ServerState, type_config::TypeConfigExt as _};
use prometheus::IntCounter;
use tokio::{
    sync::{Semaphore, watch},
    time::{Instant, timeout},
};

use super::{peers::Peer, transport::PeerError};
use crate::{
    base::proto::peerpb::{self as pb, append_response::Outcome},
    cluster::consensus::{
        leadership::{Leadership, Role},
        member_status::MemberStatus,
        types::TypeConfig,
    },
};

/// Maximum number of heartbeats that wait for the response of one follower.
const UNANSWERED_HEARTBEATS_MAX: usize = 64;
/// Time for which a leader without a quorum is silent, and for which it then tries again, in election timeouts.
const SILENCE_ELECTION_TIMEOUTS: u32 = 2;

impl Leadership {
    /// Starts a round of heartbeats in each interval while this member is the leader. Ends when the library stops.
    pub(in crate::cluster::consensus) async fn send_heartbeats(
        &self,
        mut role: watch::Receiver<Role>,
        late: &IntCounter,
    ) {
        let phase = SILENCE_ELECTION_TIMEOUTS * self.election_timeout;
        // The term of this leader, and the last time at which it had a quorum.
        let mut had_quorum = (0, Instant::now());
        let mut first_index = 0;
        loop {
            let (began, now) = (Instant::now(), role.borrow_and_update().clone());
            let (term, membership) = (now.vote.leader_id.term, now.membership_config.membership());
            let has_followers = now.state == ServerState::Leader && membership.nodes().count() > 1;
            if has_followers {
                if had_quorum.0 != term {
                    // The first responses wait until the followers have stored the vote.
                    (had_quorum, first_index) = ((term, Instant::now() + phase), self.status.last_log());
                } else if self.has_quorum() {
                    // Until the first commit, the quorum may consist of the votes alone.
                    let is_established = self.status.committed() >= first_index;
                    had_quorum.1 = if is_established { Instant::now() } else { had_quorum.1.max(Instant::now()) };
                }
                // A leader that reaches only a minority must not prevent the election of another leader.
                let lost_for = had_quorum.1.elapsed();
                let is_silent = lost_for > self.heartbeat_interval / 2
                    && (lost_for.as_nanos() / phase.as_nanos()).is_multiple_of(2);
                self.peers.set_silent(is_silent.then_some(term));
                if self.raft.trigger().heartbeat().await.is_err() {
                    return;
                }
            }
            let pause = if has_followers { self.heartbeat_interval } else { Duration::MAX };
            if let Ok(Err(_)) = timeout(pause, role.changed()).await {
                return;
            }
            if has_followers && began.elapsed() > 2 * self.heartbeat_interval {
                late.inc();
            }
        }
    }
}

/// The end of one heartbeat.
#[derive(Clone, Debug)]
struct Reply {
    /// Sequence number of the heartbeat, from 1.
    number: u64,
    /// Value of [`MemberStatus::confirmations`] before the heartbeat was sent.
    confirmations: u64,
    previous: Option<pb::Position>,
    result: Result<pb::AppendResponse, PeerError>,
}

/// Sends the heartbeats of one term to one follower.
pub(in crate::cluster::consensus) struct HeartbeatSender {
    peer: Arc<Peer>,
    status: Arc<MemberStatus>,
    interval: Duration,
    sent: u64,
    capacity: Arc<Semaphore>,
    /// Reply to the newest heartbeat that has ended.
    newest: watch::Sender<Option<Reply>>,
}

impl HeartbeatSender {
    pub(in crate::cluster::consensus) fn new(
        peer: Arc<Peer>,
        status: Arc<MemberStatus>,
        interval: Duration,
    ) -> HeartbeatSender {
        let capacity = Arc::new(Semaphore::new(UNANSWERED_HEARTBEATS_MAX));
        HeartbeatSender { peer, status, interval, sent: 0, capacity, newest: watch::Sender::new(None) }
    }

    /// Sends a heartbeat in each interval until the follower responds.
    ///
    /// Only reads depend on the time of a response: the follower must have accepted this leader after the read began.
    /// The response to an earlier heartbeat therefore counts too, unless a read has begun since that one was sent.
    ///
    /// The library takes it for the response to `request`. That is safe: a sender serves one term, a heartbeat advances
    /// no commit index, and no read relies on the library's lease.
    pub(in crate::cluster::consensus) async fn send(
        &mut self,
        request: pb::AppendRequest,
    ) -> Result<pb::AppendResponse, PeerError> {
        let (confirmations, mut newest) = (self.status.confirmations.load(Ordering::SeqCst), self.newest.subscribe());
        let counts = |reply: &Reply| {
            // The library attributes a conflict to the position in its current request.
            let is_conflict = matches!(reply.result, Ok(pb::AppendResponse { outcome: Some(Outcome::Conflict(_)) }));
            reply.confirmations >= confirmations && (!is_conflict || reply.previous == request.previous)
        };
        loop {
            self.peer.check_may_send(&request)?;
            self.start(request.clone());
            if let Ok(Ok(reply)) =
                timeout(self.interval, newest.wait_for(|reply| reply.as_ref().is_some_and(counts))).await
                && let Some(reply) = &*reply
            {
                return reply.result.clone();
            }
        }
    }

    fn start(&mut self, request: pb::AppendRequest) {
        let Ok(permit) = Arc::clone(&self.capacity).try_acquire_owned() else { return };
        self.sent += 1;
        let (number, previous, peer, newest) =
            (self.sent, request.previous, Arc::clone(&self.peer), self.newest.clone());
        let confirmations = self.status.confirmations.load(Ordering::SeqCst);
        drop(TypeConfig::spawn(async move {
            let reply = Reply { number, confirmations, previous, result: peer.heartbeat(request).await };
            newest.send_if_modified(|newest| {
                let is_newer = newest.as_ref().is_none_or(|newest| newest.number < number);
                if is_newer {
                    *newest = Some(reply);
                }
                is_newer
            });
            drop(permit);
        }));
    }
}
