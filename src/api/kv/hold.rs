//! Keys and locks that live with a WebSocket.
//!
//! The member pings the client three times in each TTL, and renews the lease when the client responds. Only a close
//! frame ends the key at once. After any other end of the socket, the client may still rely on its TTL.

use std::{convert::Infallible, future::pending, ops::ControlFlow, time::Duration};

use bytes::Bytes;
use hyper::Method;
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

use super::{
    conditions,
    context::{Context, using_token},
    entry::write_key,
    lock,
    problem::{self, Failure, bad_request, unavailable},
    target::Target,
};
use crate::{
    api::{
        codec::write::{self, Object},
        connection::connections::Connection,
        listen::budget::Memory,
        pipeline::stream::StreamCall,
        request::{limits::MEMORY_PER_BODY_BYTE, writes},
        websocket::Client,
    },
    base::{
        error::ApiError,
        memory::{
            Use,
            costs::{HOLDING_SOCKET_BYTES, WAITING_SOCKET_BYTES},
        },
    },
    service::{Caller, Contender, HeldKey, Holder, KeptLease, Place},
    store::{lease::TTL_MAX_SECS, limits},
};

/// TTL of a socket without the parameter `ttl`, in seconds.
const TTL_DEFAULT_SECS: i64 = 10;
/// Code of a close frame that deletes nothing, for a client that continues on another socket.
const CLOSE_CODE_KEEP: u16 = 4307;

/// A socket that holds a key or a lock.
pub(super) struct Hold {
    pub(super) caller: Caller,
    has_claim: bool,
    subject: Subject,
}

enum Subject {
    Key { held: Box<HeldKey>, if_missing: bool },
    Lock(Box<HeldLock>),
}

struct HeldLock {
    contender: Contender,
    /// The part of the limit on waiters, until the client has the lock.
    lock_wait: Option<Box<limits::Hold>>,
    /// The limit that keeps the client from waiting.
    refusal: Option<String>,
    /// True once the client has a key in the queue, or the lock.
    has_entered: bool,
}

/// Checks the request for a socket. Nothing is written before the first message.
pub(super) async fn open(mut context: Context<'_>) -> Result<Box<Hold>, Failure> {
    let path = context.head.uri.path();
    let no_key = || bad_request("A WebSocket holds one key or one lock: open /kv/KEY?hold or /lock/NAME?hold.");
    if !path.starts_with("/kv") && !path.starts_with("/lock") {
        return Err(no_key());
    }
    let target = Target::parse(&Method::GET, path, &mut context.parameters)?;
    let ttl_secs = context.parameters.ttl()?.unwrap_or(TTL_DEFAULT_SECS);
    let claim = context.parameters.claim()?;
    let if_missing = matches!(target, Target::Key(_)) && context.parameters.switch("if_missing", false)?;
    context.parameters.finish()?;
    if ttl_secs > TTL_MAX_SECS {
        return Err(ApiError::LeaseTtlTooLarge.into());
    }
    conditions::refuse(
        context.headers(),
        "To write only a missing key, add 'if_missing'. To keep a key, hold a lock.",
    )?;
    writes::refuse_idempotency_key(context.headers())?;
    if let Some((name, advice)) = writes::unsupported_header(&Method::PUT, context.headers()) {
        return Err(problem::unsupported_header(name, advice));
    }
    context.call.begin_waiting()?;
    let caller = context.call.caller.clone();
    let subject = match target {
        Target::Key(key) => {
            context.call.record.key(&key, &[]);
            let held = Box::new(context.api.services.kv.hold(&caller, key, ttl_secs, claim.as_deref()).await?);
            Subject::Key { held, if_missing }
        }
        Target::Lock(name) => {
            lock::check_name(&name)?;
            context.call.record.key(&name, &[]);
            let may_wait = context.call.begin_lock_wait();
            let services = if may_wait { &context.api.services } else { &context.api.services_without_waiting };
            let contender = services.lock.socket_contender(&caller, name, ttl_secs, claim.as_deref()).await?;
            let lock_wait = context.call.take_lock_wait();
            let refusal = if may_wait { None } else { context.call.advice(&ApiError::TooManyRequests) };
            Subject::Lock(Box::new(HeldLock { contender, lock_wait, refusal, has_entered: false }))
        }
        Target::Folder(_) | Target::Selection { .. } | Target::Transaction => return Err(no_key()),
    };
    Ok(Box::new(Hold { caller, has_claim: claim.is_some(), subject }))
}

impl Hold {
    /// Serves the socket, and returns the reason for its end.
    pub(super) async fn serve(
        &mut self,
        client: &mut Client<'_>,
        connection: &Connection,
        stream: &mut StreamCall,
    ) -> Failure {
        let _memory = connection.api().memory_account.charge(Use::Streams, HOLDING_SOCKET_BYTES);
        let mut socket = Socket { client, connection, key: Bytes::new(), has_claim: self.has_claim };
        let mut problem = None;
        let work = async {
            let hold = async {
                match &mut self.subject {
                    Subject::Key { held, if_missing } => Box::pin(socket.hold_key(held, *if_missing)).await,
                    Subject::Lock(held) => Box::pin(socket.hold_lock(held)).await,
                }
            };
            let failure = tokio::select! {
                failure = hold => failure,
                () = connection.api().services.watch.leader_lost() => Err(ApiError::NoLeader.into()),
            };
            match failure {
                Err(Failure::Service(error)) => return Err(error),
                Err(other) => problem = Some(other),
            }
            Ok(None::<()>)
        };
        let error = stream.run(using_token(connection.api(), self.caller.clone(), work)).await.err();
        let is_closed = Box::pin(socket.client.received_close_code()).await.is_some_and(|code| code != CLOSE_CODE_KEEP);
        // Without a leader, an attempt to leave the queue would only delay the error.
        if is_closed || error != Some(ApiError::NoLeader) {
            let is_clean = Box::pin(self.subject.clean_up(is_closed)).await;
            if is_closed && !is_clean {
                socket.client.abandon();
            }
        }
        match error {
            Some(ApiError::LeaseNotFound | ApiError::LockSessionExpired) => problem::lost(&socket.key),
            Some(ApiError::Stopped) => unavailable("The member stops. Continue on another one, with the same 'claim'."),
            Some(ApiError::NoLeader) => {
                unavailable("The member cannot renew the key. Continue on another one, with the same 'claim'.")
            }
            Some(error) => error.into(),
            None => problem.unwrap_or_else(|| ApiError::Canceled.into()),
        }
    }
}

impl Subject {
    /// Ends the keys that no client relies on, or can continue. Returns false if that fails.
    async fn clean_up(&self, is_closed: bool) -> bool {
        match self {
            Subject::Key { held, .. } => !is_closed || held.lease.clean_up().await,
            Subject::Lock(held) => {
                let is_released = !(is_closed && held.has_entered) || held.contender.holding.clean_up().await;
                let keeps_place = !is_closed && held.contender.has_claim;
                (keeps_place || held.contender.leave().await) && is_released
            }
        }
    }
}

/// An open socket.
struct Socket<'a, 'c> {
    client: &'a mut Client<'c>,
    connection: &'a Connection,
    /// Key that the socket holds, or with which it waits.
    key: Bytes,
    has_claim: bool,
}

/// The result of work that only a failure ends.
type Endless = Result<Infallible, Failure>;

/// The reason why [`Socket::keep`] has returned.
enum Wakeup<T> {
    Message(Bytes),
    Done(T),
}

impl Socket<'_, '_> {
    async fn hold_key(&mut self, held: &mut HeldKey, if_missing: bool) -> Endless {
        self.key = held.key.clone();
        let value = self.first_message().await?;
        let written = self.writing(value.len(), Box::pin(held.begin(value, if_missing))).await?;
        let exists = |revision| {
            problem::changed(format!("'{}' exists. Nothing was written.", self.key.escape_ascii()), revision)
        };
        let mut revision = written.map_err(exists)?;
        loop {
            self.report(&held.lease, Some(revision)).await?;
            let value = match self.keep(&mut held.lease, Some(revision), pending::<Infallible>(), true).await? {
                Wakeup::Message(value) => value,
                Wakeup::Done(never) => match never {},
            };
            revision = self.writing(value.len(), Box::pin(held.write(value))).await?;
            // A client counts the TTL from each report.
            held.lease.renew(self.patience(held.lease.ttl())).await?;
        }
    }

    async fn hold_lock(&mut self, held: &mut HeldLock) -> Endless {
        let contender = &mut held.contender;
        let holder = self.first_message().await?;
        lock::check_holder(&holder, "first message")?;
        contender.holder = holder;
        held.has_entered = true;
        let place = match (self.writing(0, Box::pin(contender.enter(true))).await, &held.refusal) {
            (Err(error @ ApiError::TooManyRequests), Some(advice)) => {
                return Err(unavailable(format!("{error}: {advice}")));
            }
            (place, _) => place?,
        };
        let holding = match place {
            Place::Held(holding) => holding,
            Place::Waiting(queued) => {
                self.key = queued.key.clone();
                let _memory = self.connection.api().memory_account.charge(Use::Waiters, WAITING_SOCKET_BYTES);
                let first = Box::pin(contender.first_in_queue(&queued, CancellationToken::new()));
                if let Wakeup::Done(outcome) = self.keep(&mut contender.waiting, None, first, false).await? {
                    outcome?;
                }
                self.writing(0, Box::pin(contender.take_after_waiting(queued))).await?
            }
            Place::Refused(overwritten) => return Err(problem::blocked(&overwritten.key)),
        };
        held.lock_wait = None;
        self.key = holding.response.key;
        let revision = Some(holding.response.revision);
        self.report(&contender.holding, revision).await?;
        loop {
            self.keep(&mut contender.holding, revision, pending::<()>(), false).await?;
        }
    }

    async fn first_message(&mut self) -> Result<Bytes, ApiError> {
        loop {
            if let Some(message) = self.client.receive_any().await? {
                return Ok(message);
            }
        }
    }

    /// Runs a write like that of a request: with memory for its value, and as a call that a shutdown waits for.
    async fn writing<T>(
        &mut self,
        value_bytes: usize,
        write: impl Future<Output = Result<T, ApiError>>,
    ) -> Result<T, ApiError> {
        let mut memory = Memory::new(self.connection.account());
        memory.reserve(value_bytes * MEMORY_PER_BODY_BYTE).await?;
        let _call = self.connection.api().begin_call()?;
        write.await
    }

    /// Renews a lease for as long as the client responds, and reports each renewal. Returns when `until` resolves, or
    /// at a message if the socket `takes_messages`.
    async fn keep<T: Send>(
        &mut self,
        lease: &mut KeptLease,
        revision: Option<i64>,
        until: impl Future<Output = T> + Send + Unpin,
        takes_messages: bool,
    ) -> Result<Wakeup<T>, ApiError> {
        lease.keep_for(self.key.clone(), &mut Renewals { socket: self, revision, until, takes_messages }).await
    }

    /// Returns the time for which a renewal may fail. A client with a claim keeps a third of its TTL to continue on
    /// another member.
    fn patience(&self, ttl: Duration) -> Duration {
        if self.has_claim { ttl / 3 } else { ttl }
    }

    /// Tells the client that it holds its key at a revision, or else that it still waits.
    async fn report(&mut self, lease: &KeptLease, revision: Option<i64>) -> Result<(), ApiError> {
        revision.map_or(Ok(()), |revision| lease.check(&self.key, revision))?;
        let mut text = Vec::new();
        let mut object = Object::begin(&mut text);
        object.string("type", if revision.is_some() { "held" } else { "waiting" });
        write_key(&mut object, &self.key);
        revision.into_iter().for_each(|revision| write::number(object.name("revision"), revision));
        object.end();
        self.client.send(text).await
    }
}

/// The socket during [`Socket::keep`].
struct Renewals<'s, 'a, 'c, Until> {
    socket: &'s mut Socket<'a, 'c>,
    revision: Option<i64>,
    until: Until,
    takes_messages: bool,
}

impl<Until: Future<Output: Send> + Send + Unpin> Holder for Renewals<'_, '_, '_, Until> {
    type Output = Wakeup<Until::Output>;

    async fn confirm_presence(&mut self, due: Instant) -> Result<ControlFlow<Self::Output>, ApiError> {
        let (client, mut is_due) = (&mut self.socket.client, false);
        loop {
            tokio::select! {
                biased;
                outcome = &mut self.until => return Ok(ControlFlow::Break(Wakeup::Done(outcome))),
                () = sleep_until(due), if !is_due => {
                    is_due = true;
                    client.request_ping();
                }
                frame = client.receive_any() => match frame? {
                    Some(message) if self.takes_messages => return Ok(ControlFlow::Break(Wakeup::Message(message))),
                    _ if is_due => return Ok(ControlFlow::Continue(())),
                    _ => {}
                },
            }
        }
    }

    fn patience(&self, ttl: Duration) -> Duration {
        self.socket.patience(ttl)
    }

    async fn renewed(&mut self, lease: &KeptLease) -> Result<(), ApiError> {
        self.socket.report(lease, self.revision).await
    }
}
