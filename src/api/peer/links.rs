//! Keeps the connections with frames, and remembers the members that accept none.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures_util::{
    FutureExt as _,
    future::{BoxFuture, Shared},
};
use tokio::{
    runtime::Handle,
    time::{Instant, sleep},
};

use super::{
    connector::{CONNECT_PAUSE, Connector},
    frame::{CONTROL_PREFACE, Preface},
    link::FrameLink,
};
use crate::{
    base::sync::Mutex,
    cluster::consensus::{PeerCall, PeerError},
    net::Dial,
    store::members::Members,
};

/// Time for which a member that has not accepted frames gets gRPC, in election timeouts.
const FALLBACK_ELECTION_TIMEOUTS: u32 = 5;
/// Pauses before the attempts to connect after a crash. The kernel may close the listener after the connections.
const CRASH_PAUSES: [Duration; 3] = [Duration::from_millis(5), Duration::from_millis(50), Duration::from_millis(150)];

/// The result of an attempt to open a connection.
#[derive(Clone, Debug)]
pub(super) enum Opened {
    Link(Arc<FrameLink>),
    /// The member has not accepted frames. A call over gRPC succeeds, or returns the reason.
    Declined(Instant),
    Unreachable(Instant, String),
}

type Opening = Shared<BoxFuture<'static, Opened>>;

pub(super) struct FrameLinks {
    members: Arc<Members>,
    dial: Dial,
    election_timeout: Duration,
    runtime: Handle,
    links: Mutex<BTreeMap<(u64, Preface), Opening>>,
}

impl FrameLinks {
    pub(super) fn new(members: Arc<Members>, election_timeout: Duration, dial: Dial, runtime: Handle) -> FrameLinks {
        FrameLinks { members, dial, election_timeout, runtime, links: Mutex::default() }
    }

    /// Returns the connection of a kind, and begins to open it if necessary.
    pub(super) fn open(&self, to: u64, preface: Preface) -> Opening {
        let is_current = |opened: &Opened| match opened {
            Opened::Link(link) => !link.closed().is_cancelled(),
            Opened::Declined(at) => at.elapsed() < FALLBACK_ELECTION_TIMEOUTS * self.election_timeout,
            Opened::Unreachable(at, _) => at.elapsed() < CONNECT_PAUSE,
        };
        let mut links = self.links.lock();
        if let Some(opening) = links.get(&(to, preface)).filter(|opening| opening.peek().is_none_or(is_current)) {
            return opening.clone();
        }
        let (connector, members, interval) =
            (Connector::new(&self.members, to, &self.dial), Arc::clone(&self.members), self.election_timeout);
        // Only this runtime has sockets.
        let task = self.runtime.spawn(async move {
            let link = FrameLink::open(connector.connect().await?, preface, (members, to), interval).await;
            std::io::Result::Ok(
                link.map_or_else(|_| Opened::Declined(Instant::now()), |link| Opened::Link(Arc::new(link))),
            )
        });
        let opening = async { task.await? }
            .map(|opened| opened.unwrap_or_else(|error| Opened::Unreachable(Instant::now(), error.to_string())));
        let opening = opening.boxed().shared();
        self.runtime.spawn(opening.clone());
        links.retain(|(id, _), _| !self.members.is_removed(*id));
        links.insert((to, preface), opening.clone());
        opening
    }

    /// Returns a connection for calls if it is open. A heartbeat must not wait for a new one.
    pub(super) fn get(&self, to: u64, preface: Preface) -> Option<Arc<FrameLink>> {
        match self.open(to, preface).peek()? {
            Opened::Link(link) => Some(Arc::clone(link)),
            _ => None,
        }
    }

    /// Forgets a connection, or that the member has declined it.
    pub(super) fn reset(&self, to: u64, preface: Preface) {
        self.links.lock().retain(|key, opening| *key != (to, preface) || opening.peek().is_none());
    }

    /// Waits until the connection to a member closes. Succeeds if the member then refuses new ones.
    pub(super) fn crash(&self, to: u64) -> PeerCall<()> {
        let (opening, runtime, connector) =
            (self.open(to, CONTROL_PREFACE), self.runtime.clone(), Connector::new(&self.members, to, &self.dial));
        Box::pin(async move {
            if let Opened::Link(link) = opening.await {
                link.closed().cancelled().await;
                for pause in CRASH_PAUSES {
                    sleep(pause).await;
                    let connector = Arc::clone(&connector);
                    if runtime.spawn(async move { connector.is_refused().await }).await.unwrap_or(false) {
                        return Ok(());
                    }
                }
            }
            Err(PeerError::Unknown("the member may be running".into()))
        })
    }
}
