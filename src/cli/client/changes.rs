//! The driver of every command that follows changes, on revgate and on etcd.
//!
//! It continues at the last bookmark after a lost connection, leaves a member that is silent or lags, and logs in again.

use std::time::Duration;

use bytes::Bytes;
use hyper::StatusCode;
use tokio::time::{self, Instant};

use super::{
    connection::Client,
    error::{ClientError, WatchError},
    messages::{Change, encode},
    plain_watch::PlainWatch,
    retry::{self, despite_outage, despite_overload},
    socket::Socket,
    warnings::Warnings,
    watch::{WatchConnection, watch_request},
};
use crate::base::proto::etcdserverpb::{
    RangeRequest, WatchProgressRequest, WatchRequest, WatchResponse, watch_request::RequestUnion,
};

/// Path of a watch that ends when its member is cut off.
const LIVE_PATH: &str = "/v3/watch?require_leader";
/// Number of refused logins in a row after which a watch is tried again. The last attempt uses no socket, because older
/// releases of etcd accept no token there.
const LOGIN_RETRIES_MAX: u32 = 2;
/// Number of bookmarks in a row without a new revision after which the member must prove that it is current.
const IDLE_BOOKMARKS_MAX: u32 = 3;

#[derive(Debug)]
pub(in crate::cli) enum Update {
    /// A member has confirmed the watch on a new connection.
    Connected,
    /// All changes of one or more revisions.
    Changed(Vec<Change>),
    /// A compaction or a restore has removed changes. The watch continues at the current revision, unless the
    /// caller selects another one with [`Changes::skip_to`].
    Gap {
        /// Revision up to which all changes were returned.
        seen: i64,
        /// First revision that the store still has.
        oldest: i64,
    },
}

/// The changes of a range.
#[derive(Debug)]
pub(in crate::cli) struct Changes<'a> {
    client: &'a Client,
    range: (Bytes, Bytes),
    /// Path and query of a selection on `/kv`, which is watched instead. It includes the range.
    selection: Option<String>,
    /// Revision at which the watch continues; 0 means the current revision.
    next_revision: i64,
    /// False if each connection begins at the current revision.
    resumes: bool,
    connection: Option<Connection>,
    /// True if the next connection must not be opened at once.
    needs_pause: bool,
    /// True if the next connection asks for a bookmark at its start, because it may not be able to ask later.
    needs_bookmark: bool,
    login_retries: u32,
    /// The failures since the last confirmed watch.
    warnings: Warnings,
}

#[derive(Debug)]
struct Connection {
    stream: WatchConnection,
    member: usize,
    /// Time without a message after which the connection is replaced. A socket notices silence by itself.
    silence_max: Duration,
    heard_at: Instant,
    is_confirmed: bool,
    idle_bookmarks: u32,
}

impl<'a> Changes<'a> {
    /// Watches a range from a revision on. Revision 0 means now.
    pub(in crate::cli) fn new(client: &'a Client, range: (Bytes, Bytes), start_revision: i64) -> Changes<'a> {
        Changes { next_revision: start_revision, resumes: true, ..Changes::without_history(client, range) }
    }

    /// Watches the selection that a path of `/kv` names.
    pub(in crate::cli) fn selecting(self, path: String) -> Changes<'a> {
        Changes { selection: Some(path), ..self }
    }

    /// Connects at once, for the first request of a command. Fails if no member can be reached, but waits while the
    /// members are overloaded.
    pub(in crate::cli) async fn connected(self) -> Result<Changes<'a>, ClientError> {
        let connection = Some(despite_overload(self.client, async || self.connect().await).await?);
        Ok(Changes { connection, ..self })
    }

    /// Watches a range for a caller that reads it after each [`Update::Connected`].
    pub(in crate::cli) fn without_history(client: &'a Client, range: (Bytes, Bytes)) -> Changes<'a> {
        let (resumes, needs_pause, needs_bookmark) = (false, false, false);
        Changes {
            client,
            range,
            selection: None,
            next_revision: 0,
            resumes,
            connection: None,
            needs_pause,
            needs_bookmark,
            login_retries: 0,
            warnings: Warnings::default(),
        }
    }

    /// Returns the revision up to which all changes were returned.
    pub(in crate::cli) fn revision(&self) -> i64 {
        self.next_revision - 1
    }

    /// Continues with the changes after a revision, on a new connection.
    pub(in crate::cli) fn skip_to(&mut self, revision: i64) {
        (self.next_revision, self.connection) = (revision.saturating_add(1), None);
    }

    /// Waits for the next changes. Can be canceled without losing one.
    ///
    /// # Errors
    /// The store has refused the watch. A lost connection is not an error.
    pub(in crate::cli) async fn next(&mut self) -> Result<Update, ClientError> {
        loop {
            let Some(connection) = &mut self.connection else {
                self.reconnect().await?;
                continue;
            };
            let left = connection.silence_max.saturating_sub(connection.heard_at.elapsed());
            match time::timeout(left, connection.stream.next()).await {
                Ok(Ok(Some(response))) => {
                    connection.heard_at = Instant::now();
                    match self.record(response) {
                        Some(update) => return Ok(update),
                        None => self.check_lag().await,
                    }
                }
                Ok(Ok(None)) if connection.is_confirmed => self.leave_member(),
                Ok(Ok(None)) => {
                    self.recover(ClientError::InvalidResponse("the watch has ended before it began".into()))?
                }
                // The state before a jump is also the state at its end.
                Ok(Err(WatchError::Skipped { from, to })) if from == self.next_revision - 1 => self.skip_to(to),
                Ok(Err(error @ (WatchError::Compacted(oldest) | WatchError::Skipped { to: oldest, .. }))) => {
                    if let WatchError::Skipped { .. } = error {
                        tracing::warn!(%error, "watch cannot resume");
                    }
                    let seen = self.revision();
                    (self.connection, self.next_revision) = (None, 0);
                    return Ok(Update::Gap { seen, oldest });
                }
                Ok(Err(WatchError::Client(error))) => self.recover(error)?,
                Err(_) if connection.is_confirmed => (self.connection, self.needs_bookmark) = (None, true),
                Err(_) => {
                    let error = self.client.timed_out(connection.silence_max);
                    self.needs_bookmark = true;
                    self.recover(error)?;
                }
            }
        }
    }

    /// Advances the revision. Returns `None` for a bookmark.
    fn record(&mut self, response: WatchResponse) -> Option<Update> {
        let (header, before) = (response.header.unwrap_or_default().revision, self.next_revision);
        let changes = Vec::from_iter(response.events.into_iter().map(Change::from));
        if response.created {
            (self.login_retries, self.warnings) = (0, Warnings::default());
        }
        self.next_revision = match changes.last() {
            Some(last) => last.entry.mod_revision.saturating_add(1),
            // A confirmation is no bookmark, because the history follows it.
            None if response.created && before > 0 => before,
            None => before.max(header.saturating_add(1)),
        };
        if response.created && self.revision() > header {
            let since = self.revision();
            tracing::warn!(revision = header, since, "member lags or was restored, waiting for the revision");
        }
        let connection = self.connection.as_mut()?;
        connection.is_confirmed |= response.created;
        let is_idle = !response.created && self.next_revision == before;
        connection.idle_bookmarks = if is_idle { connection.idle_bookmarks + 1 } else { 0 };
        if changes.is_empty() { response.created.then_some(Update::Connected) } else { Some(Update::Changed(changes)) }
    }

    /// Leaves a member whose revision stands still although the cluster has a later one, or has no quorum. A member
    /// of etcd that is cut off keeps its sockets open.
    async fn check_lag(&mut self) {
        let Some(connection) = self.connection.as_mut().filter(|it| it.idle_bookmarks >= IDLE_BOOKMARKS_MAX) else {
            return;
        };
        connection.idle_bookmarks = 0;
        let read = RangeRequest { key: self.range.0.clone(), count_only: true, ..Default::default() };
        let is_current = match time::timeout(self.client.failover_time(), self.client.range(&read)).await {
            Ok(Ok(response)) => response.header.unwrap_or_default().revision <= self.revision(),
            Ok(Err(error)) => error.is_final(),
            Err(_) => false,
        };
        if !is_current {
            tracing::warn!("member lags or has no quorum, connecting again");
            self.leave_member();
        }
    }

    fn leave_member(&mut self) {
        if let Some(connection) = self.connection.take() {
            self.client.leave_member(connection.member);
        }
        self.needs_pause = true;
    }

    /// Prepares a new connection, or returns an error that would occur there too.
    fn recover(&mut self, error: ClientError) -> Result<(), ClientError> {
        let may_log_in = self.client.has_credentials() && self.login_retries < LOGIN_RETRIES_MAX;
        if may_log_in && error.is_denied_watch() {
            (self.connection, self.login_retries) = (None, self.login_retries + 1);
            return Ok(());
        }
        if error.is_final() {
            return Err(error);
        }
        if self.warnings.is_due(&error) {
            tracing::warn!(%error, "watch interrupted, connecting again");
        }
        if error.has_ended_token() {
            // The member is healthy, so a pause would only delay changes.
            self.connection = None;
        } else {
            self.leave_member();
        }
        Ok(())
    }

    async fn reconnect(&mut self) -> Result<(), ClientError> {
        if std::mem::take(&mut self.needs_pause) {
            retry::pause().await;
        }
        if !self.resumes {
            self.next_revision = 0;
        }
        let connect = async || {
            if self.login_retries > 0 {
                self.client.authenticate().await?;
            }
            self.connect().await
        };
        self.connection = Some(despite_outage(self.client, connect).await?);
        self.needs_bookmark = false;
        Ok(())
    }

    /// Opens a socket, or else a stream of lines, as behind a proxy without WebSockets.
    async fn connect(&self) -> Result<Connection, ClientError> {
        let (client, create) = (self.client, watch_request(self.range.clone(), self.next_revision));
        let connection = |stream, silence_max| Connection {
            stream,
            member: client.member(),
            silence_max,
            heard_at: Instant::now(),
            is_confirmed: false,
            idle_bookmarks: 0,
        };
        let mut silence_max = client.timeout();
        if let Some(path) = &self.selection {
            let watch = Box::pin(PlainWatch::open(client, path, self.range.0.clone(), self.next_revision)).await?;
            return Ok(connection(WatchConnection::of_plain(watch), silence_max));
        }
        if self.login_retries < LOGIN_RETRIES_MAX {
            let request = encode(&WatchRequest { request_union: Some(create.clone()) });
            match Socket::open(client, LIVE_PATH, request).await? {
                Ok(socket) => return Ok(connection(WatchConnection::of_socket(socket), Duration::MAX)),
                // A socket may soon work.
                Err(
                    StatusCode::TOO_MANY_REQUESTS
                    | StatusCode::BAD_GATEWAY
                    | StatusCode::SERVICE_UNAVAILABLE
                    | StatusCode::GATEWAY_TIMEOUT,
                ) => {
                    silence_max = client.failover_time();
                }
                Err(_) => {}
            }
        }
        let bookmark = self.needs_bookmark.then_some(RequestUnion::ProgressRequest(WatchProgressRequest {}));
        let requests = Vec::from_iter([create].into_iter().chain(bookmark));
        Ok(connection(WatchConnection::open_at(client, LIVE_PATH, &requests).await?, silence_max))
    }
}
