//! The commands of one log entry, and the requests that wait for them.

use std::{
    fmt, io,
    sync::{Arc, OnceLock},
    time::Duration,
};

use bytes::Bytes;
use prost::Message;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::{
    compressed_commands, log::entry_times::EntryTimes, proposal_time::ProposalTime, proposer::wakeups::Recipient,
};
use crate::{
    base::{
        error::ApiError,
        memory::BATCH_BYTES_MAX,
        metrics::StageTimes,
        proto::revgatepb::{Command, CommandBatch},
        sync::Mutex,
    },
    store::{
        apply::Applied,
        space::{Claim, Demand, Role},
        wal,
    },
};

/// The outcome of a request, and the time that it spent in each stage if it reached the applier.
pub(super) type Response = (Result<Applied, ApiError>, Option<StageTimes>);

/// A request that waits for its response.
#[derive(Debug)]
pub(super) struct Waiter {
    pub(super) recipient: Recipient<Response>,
    pub(super) submitted_at: Duration,
    /// Disk space of the command, and the role in which a leader takes it.
    pub(super) demand: (Demand, Role),
    /// Permit of a heavy command. Dropping it admits the next one.
    pub(super) _permit: Option<OwnedSemaphorePermit>,
}

/// Limits the commands that stay decoded between their check and their apply to the size of one full entry.
#[derive(Debug)]
pub(super) struct DecodedBudget(Arc<Semaphore>);

impl Default for DecodedBudget {
    fn default() -> DecodedBudget {
        DecodedBudget(Arc::new(Semaphore::new(BATCH_BYTES_MAX)))
    }
}

impl DecodedBudget {
    fn take(&self, bytes: usize) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.0).try_acquire_many_owned(bytes.try_into().ok()?).ok()
    }
}

/// The encoded commands of one log entry. Cheap to clone.
///
/// On the member that proposed the entry, the batch also holds one waiter per command. If the entry is dropped without
/// being applied, its waiters are dropped too.
#[derive(Clone)]
pub(super) struct ProposalBatch(Arc<BatchInner>);

struct BatchInner {
    id: u64,
    /// Time of the proposal. Entries of earlier releases have none.
    time: Option<ProposalTime>,
    encoded: Bytes,
    /// Bytes by which compression has shortened `encoded`.
    saved_bytes: usize,
    /// The commands as a check has decoded them, until they are applied.
    decoded: Mutex<Option<(Vec<Command>, OwnedSemaphorePermit)>>,
    /// On the leader, the id of the follower that has forwarded the batch. It is 0 if that one does not name itself.
    forwarder: OnceLock<u64>,
    waiters: Arc<Mutex<Vec<Waiter>>>,
    times: EntryTimes,
    /// Disk space on this member, until the entry is written and applied.
    claim: Mutex<Option<Claim>>,
}

impl ProposalBatch {
    /// Creates a batch to propose from encoded commands. `waiters` has one item per command.
    pub(super) fn new(commands: &[Vec<u8>], waiters: Vec<Waiter>, time: Option<ProposalTime>) -> ProposalBatch {
        let id = fastrand::u64(1..);
        let encoded = CommandBatch::encode_parts(commands, id, &time.map(ProposalTime::encode).unwrap_or_default());
        // The proposer keeps a batch within the bound.
        let saved_bytes = compressed_commands::saved_bytes(commands).unwrap_or(0);
        ProposalBatch::from_parts((id, time), (encoded.into(), saved_bytes), waiters)
    }

    /// Creates a batch that was read from the log or received from another member. Fails if it is malformed. Of its
    /// commands, it checks only the size. [`inspect`](Self::inspect) does the rest before a batch gets into the log.
    pub(super) fn decode(encoded: Bytes) -> io::Result<ProposalBatch> {
        let CommandBatch { commands, id } = CommandBatch::decode(encoded.clone())?;
        let saved_bytes = compressed_commands::saved_bytes(&commands)?;
        let time = Some(ProposalTime::decode(&encoded)?);
        Ok(ProposalBatch::from_parts((id, time), (encoded, saved_bytes), Vec::new()))
    }

    /// Like [`decode`](Self::decode), for a batch that gets the time of the leader. A follower with a wrong clock could
    /// otherwise raise the time of all later revisions.
    pub(super) fn decode_forwarded(encoded: &[u8], time: ProposalTime) -> io::Result<ProposalBatch> {
        ProposalBatch::decode([encoded, &time.encode().encode_to_vec()].concat().into())
    }

    fn from_parts(
        (id, time): (u64, Option<ProposalTime>),
        (encoded, saved_bytes): (Bytes, usize),
        waiters: Vec<Waiter>,
    ) -> ProposalBatch {
        ProposalBatch(Arc::new(BatchInner {
            id,
            time: time.filter(|time| time.wall.millis > 0),
            encoded,
            saved_bytes,
            waiters: Arc::new(Mutex::new(waiters)),
            decoded: Mutex::default(),
            forwarder: OnceLock::new(),
            times: EntryTimes::default(),
            claim: Mutex::default(),
        }))
    }

    /// Returns the batch with another time. Both have the same waiters.
    pub(super) fn dated(&self, time: ProposalTime) -> ProposalBatch {
        let encoded = [&self.0.encoded[..], &time.encode().encode_to_vec()].concat().into();
        let (id, waiters) = (self.0.id, Arc::clone(&self.0.waiters));
        ProposalBatch(Arc::new(BatchInner {
            id,
            time: Some(time),
            encoded,
            saved_bytes: self.0.saved_bytes,
            waiters,
            decoded: Mutex::default(),
            forwarder: OnceLock::new(),
            times: EntryTimes::default(),
            claim: Mutex::default(),
        }))
    }

    pub(super) fn time(&self) -> Option<ProposalTime> {
        self.0.time
    }

    /// Returns the number that identifies the batch on the member that received its requests.
    pub(super) fn id(&self) -> u64 {
        self.0.id
    }

    pub(super) fn encoded(&self) -> &Bytes {
        &self.0.encoded
    }

    /// Returns the size of the batch without compression, in bytes.
    pub(super) fn plain_bytes(&self) -> usize {
        self.0.encoded.len() + self.0.saved_bytes
    }

    /// Decodes the commands. Each gets its own buffer, so that a small value cannot keep the whole entry in memory.
    pub(super) fn commands(&self) -> io::Result<Vec<Command>> {
        // Decoding from a slice copies the commands.
        let encoded = compressed_commands::decompress(CommandBatch::decode(&self.0.encoded[..])?.commands)?;
        let mut commands = Vec::with_capacity(encoded.len());
        for command in encoded {
            commands.push(Command::decode(command)?);
        }
        Ok(commands)
    }

    /// Passes the commands to `check`, and keeps them for apply if the budget allows. Fails if a command is malformed.
    pub(super) fn inspect<T>(&self, budget: &DecodedBudget, check: impl FnOnce(&[Command]) -> T) -> io::Result<T> {
        let Some(permit) = budget.take(self.plain_bytes()) else { return Ok(check(&self.shared_commands()?)) };
        let commands = self.commands()?;
        let result = check(&commands);
        *self.0.decoded.lock() = Some((commands, permit));
        Ok(result)
    }

    /// Returns the commands for apply. Decodes them unless [`inspect`](Self::inspect) has kept them.
    pub(super) fn take_commands(&self) -> io::Result<Vec<Command>> {
        let kept = self.0.decoded.lock().take();
        kept.map_or_else(|| self.commands(), |(commands, _permit)| Ok(commands))
    }

    pub(super) fn forwarder(&self) -> Option<u64> {
        self.0.forwarder.get().copied()
    }

    pub(super) fn set_forwarder(&self, id: u64) {
        self.0.forwarder.get_or_init(|| id);
    }

    /// Moves the commands and their waiters into two new batches. Returns `None` for a batch with a single command.
    pub(super) fn split(&self) -> Option<[ProposalBatch; 2]> {
        let commands = CommandBatch::decode(self.0.encoded.clone()).ok()?.commands;
        let commands: Vec<Vec<u8>> = commands.into_iter().map(Vec::from).collect();
        let mut waiters = self.0.waiters.lock();
        if commands.len() < 2 || waiters.len() != commands.len() {
            return None;
        }
        let (first, second) = commands.split_at(commands.len() / 2);
        let of_second = waiters.split_off(first.len());
        let halves = [(first, std::mem::take(&mut *waiters)), (second, of_second)];
        Some(halves.map(|(commands, waiters)| ProposalBatch::new(commands, waiters, self.time())))
    }

    /// Returns the commands for an estimate of their effect, without copies. Fails if a command is malformed.
    pub(super) fn shared_commands(&self) -> io::Result<Vec<Command>> {
        let mut commands = Vec::new();
        for command in compressed_commands::plain_commands(self.0.encoded.clone())? {
            commands.push(Command::decode(command)?);
        }
        Ok(commands)
    }

    /// Returns the demands of the commands whose clients wait on this member.
    pub(super) fn demands(&self) -> Vec<(Demand, Role)> {
        self.0.waiters.lock().iter().map(|waiter| waiter.demand).collect()
    }

    /// Keeps the disk space of the batch, even if its proposal times out.
    pub(super) fn set_claim(&self, claim: Claim) {
        *self.0.claim.lock() = Some(claim);
    }

    /// Records that this member has applied the batch.
    pub(super) fn set_applied(&self) {
        self.0.claim.lock().iter_mut().for_each(Claim::applied);
    }

    /// Records that the batch is durable in the log of this member.
    pub(super) fn set_written(&self, times: wal::WriteTimes) {
        let _ = self.0.times.written.set(times);
        self.0.claim.lock().iter_mut().for_each(Claim::written);
    }

    pub(super) fn times(&self) -> &EntryTimes {
        &self.0.times
    }

    /// Returns true if clients of this member wait for the outcomes. This is not the case for entries that are applied
    /// again after a start.
    pub(super) fn has_waiters(&self) -> bool {
        !self.0.waiters.lock().is_empty()
    }

    /// Takes the waiters out of the batch. The caller must send the responses.
    pub(super) fn take_waiters(&self) -> Vec<Waiter> {
        std::mem::take(&mut self.0.waiters.lock())
    }
}

/// The library shows batches in its log messages.
impl fmt::Display for ProposalBatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes of commands", self.0.encoded.len())
    }
}

impl fmt::Debug for ProposalBatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl PartialEq for ProposalBatch {
    fn eq(&self, other: &Self) -> bool {
        self.0.encoded == other.0.encoded
    }
}
