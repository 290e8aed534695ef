//! Keys and locks that live with a WebSocket.
//!
//! The member pings the client three times in each TTL, and renews the lease when the client responds. Only a close
//! frame ends the key at once. After any other end of the socket, the client may still rely on its TTL.

use std::{convert::Infallible, future::pending, pin::pin};

use bytes::Bytes;
use hyper::Method;
use tokio::time::{sleep_until, timeout};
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
        net::budget::Memory,
        pipeline::stream::StreamCall,
        request::{limits::MEMORY_PER_BODY_BYTE, writes},
        websocket::Client,
    },
    error::ApiError,
    lease::TTL_MAX_SECS,
    limits,
    memory::{Use, costs::WAITING_SOCKET_BYTES},
    service::{Caller, Contender, HeldKey, KeptLease, Place},
};

/// TTL of a socket without the parameter `ttl`, in seconds.
const TTL_DEFAULT_SECS: i64 = 10;

/// A socket that holds a key or a lock.
pub(super) struct Hold {
    pub(super) caller: Caller,
    subject: Subject,
}

enum Subject {
    Key(Box<HeldKey>),
    Lock(Box<HeldLock>),
}

struct HeldLock {
    contender: Contender,
    /// The part of the limit on waiters, until the client has the lock.
    lock_wait: Option<Box<limits::Hold>>,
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
    context.parameters.finish()?;
    if ttl_secs > TTL_MAX_SECS {
        return Err(ApiError::LeaseTtlTooLarge.into());
    }
    conditions::refuse(context.headers(), "To keep other clients from taking a key, hold a lock.")?;
    if let Some((name, advice)) = writes::unsupported_header(&Method::PUT, context.headers()) {
        return Err(problem::unsupported_header(name, advice));
    }
    context.call.begin_waiting()?;
    let caller = context.call.caller.clone();
    let subject = match target {
        Target::Key(key) => {
            context.call.record.key(&key, &[]);
            Subject::Key(Box::new(context.api.services.kv.hold(&caller, key, ttl_secs, claim.as_deref()).await?))
        }
        Target::Lock(name) => {
            lock::check_name(&name)?;
            context.call.record.key(&name, &[]);
            context.require_extensions("'hold'").await?;
            let may_wait = context.call.begin_lock_wait();
            let services = if may_wait { &context.api.services } else { &context.api.services_without_waiting };
            // A client without permission must not keep a socket open.
            services.lock.holder(&caller, &name).await?;
            let contender = services.lock.contender(&caller, name, Some(ttl_secs), claim.as_deref(), true)?;
            let lock_wait = context.call.take_lock_wait();
            Subject::Lock(Box::new(HeldLock { contender, lock_wait, has_entered: false }))
        }
        Target::Folder(_) | Target::Transaction => return Err(no_key()),
    };
    Ok(Box::new(Hold { caller, subject }))
}

impl Hold {
    /// Serves the socket, and returns the reason for its end.
    pub(super) async fn serve(
        &mut self,
        client: &mut Client<'_>,
        connection: &Connection,
        stream: &mut StreamCall,
    ) -> Failure {
        let mut socket = Socket { client, connection, key: Bytes::new() };
        let mut problem = None;
        let work = async {
            let failure = match &mut self.subject {
                Subject::Key(held) => Box::pin(socket.hold_key(held)).await,
                Subject::Lock(held) => Box::pin(socket.hold_lock(held)).await,
            };
            match failure {
                Err(Failure::Service(error)) => return Err(error),
                Err(other) => problem = Some(other),
            }
            Ok(None::<()>)
        };
        let error = stream.run(using_token(connection.api(), self.caller.clone(), work)).await.err();
        let is_closed = Box::pin(socket.client.has_sent_close()).await;
        Box::pin(self.subject.clean_up(is_closed)).await;
        match error {
            Some(ApiError::LeaseNotFound | ApiError::LockSessionExpired) => problem::lost(&socket.key),
            Some(ApiError::Stopped) => unavailable("The member stops. Continue on another one, with the same 'claim'."),
            Some(error) => error.into(),
            None => problem.unwrap_or_else(|| ApiError::Canceled.into()),
        }
    }
}

impl Subject {
    /// Ends the keys that no client relies on, or can continue.
    async fn clean_up(&self, is_closed: bool) {
        match self {
            Subject::Key(held) if is_closed => held.lease.clean_up().await,
            Subject::Lock(held) if held.has_entered && is_closed => held.contender.holding.clean_up().await,
            Subject::Key(_) | Subject::Lock(_) => {}
        }
        if let Subject::Lock(held) = self
            && (is_closed || !held.contender.has_claim)
        {
            held.contender.leave().await;
        }
    }
}

/// An open socket.
struct Socket<'a, 'c> {
    client: &'a mut Client<'c>,
    connection: &'a Connection,
    /// Key that the socket holds, or with which it waits.
    key: Bytes,
}

/// The result of work that only a failure ends.
type Endless = Result<Infallible, Failure>;

/// The reason why [`Socket::keep`] has returned.
enum Wakeup<T> {
    Message(Bytes),
    Done(T),
}

impl Socket<'_, '_> {
    async fn hold_key(&mut self, held: &mut HeldKey) -> Endless {
        self.key = held.key.clone();
        let value = self.first_message().await?;
        let mut revision = self.writing(value.len(), Box::pin(held.begin(value))).await?;
        loop {
            self.report(&held.lease, Some(revision)).await?;
            let value = match self.keep(&mut held.lease, Some(revision), pending::<Infallible>(), true).await? {
                Wakeup::Message(value) => value,
                Wakeup::Done(never) => match never {},
            };
            revision = self.writing(value.len(), Box::pin(held.write(value))).await?;
            // A client counts the TTL from each report.
            renew(&mut held.lease).await?;
        }
    }

    async fn hold_lock(&mut self, held: &mut HeldLock) -> Endless {
        let contender = &mut held.contender;
        let holder = self.first_message().await?;
        lock::check_holder(&holder, "first message")?;
        contender.holder = holder;
        held.has_entered = true;
        let holding = match self.writing(0, Box::pin(contender.enter(true))).await? {
            Place::Held(holding) => holding,
            Place::Waiting(queued) => {
                self.key = queued.key.clone();
                let _memory = self.connection.api().services.core.memory().charge(Use::Waiters, WAITING_SOCKET_BYTES);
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
    async fn keep<T>(
        &mut self,
        lease: &mut KeptLease,
        revision: Option<i64>,
        until: impl Future<Output = T>,
        takes_messages: bool,
    ) -> Result<Wakeup<T>, Failure> {
        let mut until = pin!(until);
        let mut lost = pin!(lease.lost(self.key.clone()));
        let mut is_due = false;
        loop {
            tokio::select! {
                // A socket that has lost its key must not write again.
                biased;
                error = &mut lost => return Err(error.into()),
                outcome = &mut until => return Ok(Wakeup::Done(outcome)),
                () = sleep_until(lease.due()), if !is_due => {
                    is_due = true;
                    self.client.request_ping();
                }
                frame = self.client.receive_any() => match frame? {
                    Some(message) if takes_messages => return Ok(Wakeup::Message(message)),
                    _ if is_due => {
                        renew(lease).await?;
                        self.report(lease, revision).await?;
                        is_due = false;
                    }
                    _ => {}
                },
            }
        }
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

/// Restarts the TTL of a lease. Gives up when the lease may have expired.
async fn renew(lease: &mut KeptLease) -> Result<(), Failure> {
    let cut_off = |_| unavailable("The member cannot renew the key. Continue on another one, with the same 'claim'.");
    Ok(timeout(lease.ttl(), Box::pin(lease.renew())).await.map_err(cut_off)??)
}
