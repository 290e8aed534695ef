//! Opens the sockets to another member.

use std::{io, sync::Arc, time::Duration};

use futures_util::future::join_all;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use crate::{
    base::sync::Mutex,
    net::{Dial, Socket},
    store::members::Members,
};

/// Minimum time between two attempts to open a connection. Calls fail at once in between.
pub(super) const CONNECT_PAUSE: Duration = Duration::from_millis(50);

/// Opens connections to one member. Each attempt resolves its names and reads the certificates again.
pub(super) struct Connector {
    members: Arc<Members>,
    id: u64,
    dial: Dial,
    last_failure: Mutex<Option<(Instant, String)>>,
}

impl Connector {
    pub(super) fn new(members: &Arc<Members>, id: u64, dial: &Dial) -> Arc<Connector> {
        Arc::new(Connector { members: Arc::clone(members), id, dial: Arc::clone(dial), last_failure: Mutex::default() })
    }

    /// Returns true if each address of the member refuses connections.
    pub(super) async fn is_refused(&self) -> bool {
        let attempts = join_all(self.members.peer_urls(self.id).into_iter().map(&*self.dial)).await;
        let is_refusal = |error: &io::Error| error.kind() == io::ErrorKind::ConnectionRefused;
        !attempts.is_empty() && attempts.iter().all(|attempt| attempt.as_ref().is_err_and(is_refusal))
    }

    /// Like [`connect`](Self::connect), for a gRPC channel. A channel polls this future only while a call waits. After a
    /// canceled call, the next one must not get an old error, or a socket that the member has closed since.
    pub(super) async fn connect_channel(self: Arc<Self>) -> io::Result<Box<dyn Socket>> {
        loop {
            let attempt = Arc::clone(&self).connect();
            let task = tokio::spawn(async { (attempt.await, Instant::now()) });
            let (result, ended_at) = AbortOnDropHandle::new(task).await?;
            if ended_at.elapsed() < CONNECT_PAUSE {
                return result;
            }
        }
    }

    pub(super) async fn connect(self: Arc<Self>) -> io::Result<Box<dyn Socket>> {
        if let Some((_, error)) = self.last_failure.lock().as_ref().filter(|(at, _)| at.elapsed() < CONNECT_PAUSE) {
            return Err(io::Error::other(error.clone()));
        }
        let mut errors = Vec::new();
        for url in self.members.peer_urls(self.id) {
            match (self.dial)(url.clone()).await {
                Ok(stream) => return Ok(stream),
                Err(error) => errors.push(format!("{url}: {error}")),
            }
        }
        let error = if errors.is_empty() {
            "the address of the member is not known yet".to_owned()
        } else {
            format!("cannot connect to {}", errors.join("; "))
        };
        *self.last_failure.lock() = Some((Instant::now(), error.clone()));
        Err(io::Error::other(error))
    }
}
