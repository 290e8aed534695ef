//! The requests without entries on the stream to one follower.
//!
//! The Raft library sends each commit to every follower. While entries follow each other closely, the next one carries
//! that commit anyway. A notice is then held back, unless a write or a read on that follower waits for it.
//!
//! A follower that has forwarded an entry also learns of the leader's sync. `early_commit` explains why.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use futures_util::{
    Stream, StreamExt as _,
    stream::{self, BoxStream, Fuse},
};
use openraft::raft::AppendEntriesRequest;
use tokio::{
    sync::watch,
    time::{Instant, sleep_until},
};

use super::{append_stream::SizedRequest, wire};
use crate::{
    base::proto::peerpb as pb,
    cluster::consensus::{
        member_status::MemberStatus,
        types::{Entry, Payload, TypeConfig, plain_bytes, position_of},
    },
    store::members::{Feature, Members},
};

/// Longest time for which a commit notice is held. Timer rounding can add up to 1 ms.
const HOLD_MAX: Duration = Duration::from_millis(2);

type Request = AppendEntriesRequest<TypeConfig>;

/// Passes the requests of the library to a follower, with fewer commit notices and with announcements.
pub(super) struct Notices {
    requests: Fuse<BoxStream<'static, Request>>,
    follower: u64,
    status: Arc<MemberStatus>,
    members: Arc<Members>,
    durable: watch::Receiver<u64>,
    read_index: watch::Receiver<u64>,
    /// A request without entries that continues the stream, with the newest commit. `None` before the first request.
    notice: Option<pb::AppendRequest>,
    /// Commit index that the follower has received.
    sent_committed: u64,
    /// Index of the last entry whose commit the follower must receive at once.
    awaited: u64,
    /// Indexes of the entries that the follower has forwarded, and that are neither announced nor committed.
    forwarded: VecDeque<u64>,
    /// Time of the last commit, if no entry has followed it.
    committed_at: Option<Instant>,
    /// True if the last entries followed a commit closely enough to replace its notice.
    is_busy: bool,
    held_until: Option<Instant>,
}

impl Notices {
    pub(super) fn stream(
        requests: BoxStream<'static, Request>,
        follower: u64,
        status: Arc<MemberStatus>,
        members: Arc<Members>,
    ) -> impl Stream<Item = SizedRequest> + Send + 'static {
        let notices = Notices {
            requests: requests.fuse(),
            follower,
            durable: status.durable.subscribe(),
            read_index: status.followers_read_index.subscribe(),
            status,
            members,
            notice: None,
            sent_committed: 0,
            awaited: 0,
            forwarded: VecDeque::new(),
            committed_at: None,
            is_busy: false,
            held_until: None,
        };
        stream::unfold(notices, async |mut notices| {
            let (request, bytes) = notices.next().await?;
            notices.record_sent(&request);
            Some(((request, bytes), notices))
        })
    }

    async fn next(&mut self) -> Option<SizedRequest> {
        loop {
            let is_due = tokio::select! {
                biased;
                request = self.requests.next() => match request {
                    Some(request) if self.only_commits(&request) => self.hold_or_release(&request),
                    Some(request) => return Some(self.pass(&request)),
                    None if self.held_until.is_some() => true,
                    None => return None,
                },
                Some(durable) = reach(&mut self.durable, self.forwarded.front().copied()) => {
                    match self.announce(durable) {
                        Some(announcement) => return Some((announcement, 0)),
                        None => false,
                    }
                }
                Some(()) = end_of_hold(self.held_until, &mut self.read_index, self.sent_committed) => true,
            };
            if is_due {
                return Some((self.notice.clone()?, 0));
            }
        }
    }

    fn only_commits(&self, request: &Request) -> bool {
        let continues = |notice: &pb::AppendRequest| notice.previous == request.prev_log_id.map(wire::write_position);
        request.entries.is_empty() && self.notice.as_ref().is_some_and(continues)
    }

    /// Takes a commit notice of the library. Returns true if it must be sent now.
    fn hold_or_release(&mut self, request: &Request) -> bool {
        let (now, committed) = (Instant::now(), request.leader_commit.map_or(0, |id| position_of(&id).index));
        self.notice = Some(wire::write_append(request));
        self.committed_at = Some(now);
        self.held_until.get_or_insert(now + HOLD_MAX);
        let commits_forwarded = self.forwarded.front().is_some_and(|index| *index <= committed);
        !self.is_busy || commits_forwarded || self.awaited > self.sent_committed
    }

    /// Encodes a request with entries, or the first one of the stream.
    fn pass(&mut self, request: &Request) -> SizedRequest {
        let encoded = wire::write_append(request);
        let last = request.entries.last().map(|entry| entry.log_id).or(request.prev_log_id);
        let (vote, previous, committed) = (encoded.vote, last.map(wire::write_position), encoded.committed);
        self.notice = Some(pb::AppendRequest { vote, previous, committed, ..Default::default() });
        self.is_busy = self.committed_at.take().is_none_or(|at| at.elapsed() < HOLD_MAX);
        request.entries.iter().for_each(|entry| self.note(entry));
        (encoded, request.entries.iter().map(plain_bytes).sum())
    }

    /// Records whether the follower waits for an entry.
    fn note(&mut self, entry: &Entry) {
        let position = position_of(&entry.log_id);
        // Other entries are rare, and a follower of release 1.2 does not name itself.
        let forwarder = if let Payload::Normal(batch) = &entry.payload { batch.forwarder() } else { Some(0) };
        if forwarder == Some(self.follower) && self.may_announce(position.term) {
            self.forwarded.push_back(position.index);
        } else if forwarder.is_some_and(|id| id == self.follower || id == 0) {
            self.awaited = position.index;
        }
    }

    /// Returns true if the follower may commit an entry of this term by itself.
    fn may_announce(&self, term: u64) -> bool {
        let is_one_of_three = |(led_term, others): (u64, [u64; 2])| led_term == term && others.contains(&self.follower);
        self.status.leads_three().is_some_and(is_one_of_three) && self.members.allows(Feature::EarlyCommits)
    }

    /// Returns the announcement for the forwarded entries up to `durable`, unless the leader or the voters have changed.
    fn announce(&mut self, durable: u64) -> Option<pb::AppendRequest> {
        let count = self.forwarded.partition_point(|index| *index <= durable);
        let durable_index = self.forwarded.drain(..count).next_back()?;
        let notice = self.notice.clone()?;
        if self.may_announce(notice.vote?.term) {
            return Some(pb::AppendRequest { durable_index, ..notice });
        }
        self.awaited = self.awaited.max(durable_index);
        None
    }

    fn record_sent(&mut self, request: &pb::AppendRequest) {
        self.status.sending(request);
        self.sent_committed = request.committed.unwrap_or_default().index;
        self.held_until = None;
        self.forwarded.retain(|index| *index > self.sent_committed);
    }
}

/// Waits until an index is at least `wanted`, and returns it. Returns `None` at once if nothing is wanted.
async fn reach(index: &mut watch::Receiver<u64>, wanted: Option<u64>) -> Option<u64> {
    let wanted = wanted?;
    index.wait_for(|index| *index >= wanted).await.ok().map(|index| *index)
}

/// Waits until a held notice is due, or until a read needs it. Returns `None` at once if none is held.
async fn end_of_hold(until: Option<Instant>, read_index: &mut watch::Receiver<u64>, sent_committed: u64) -> Option<()> {
    let until = until?;
    tokio::select! {
        biased;
        Some(_) = reach(read_index, Some(sent_committed + 1)) => {}
        () = sleep_until(until) => {}
    }
    Some(())
}

#[cfg(test)]
mod tests;
