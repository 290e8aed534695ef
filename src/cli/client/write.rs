//! Writes that happen once: a transaction goes to `POST /kv` with an idempotency key, and is repeated on any member
//! until it has a result, or until the timeout.
//!
//! If the server takes no key, the caller writes without one, and does not repeat that write. This fallback needs the
//! certainty that no attempt has written, or still can. Without it, only a recorded result ends the repetitions.

mod attempt;
mod key;
pub(in crate::cli) mod steps;

use std::time::{Duration, SystemTime};

use bytes::Bytes;
use futures_util::{StreamExt as _, stream::FuturesUnordered};
use thiserror::Error;
use tokio::time::{Instant, sleep_until};

pub(in crate::cli) use self::key::{IdempotencyKey, KeyFlag};
use self::{
    attempt::{Attempt, Endpoint, Setback},
    steps::{Conflict, Results},
};
use super::{Client, ClientError, CommandError, connection::FAILOVER_MAX};
use crate::base::shell;

/// Longest time for repeating a key: the 10 min of its record, less a margin for requests under way.
const REPEAT_MAX: Duration = Duration::from_mins(9);
/// Pause after the first round of failed attempts. It doubles with each round.
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// Rate of a slow connection. A second attempt would only slow down an upload.
const UPLOAD_BYTES_PER_SEC: usize = 256 << 10;
/// Time for which further writes do not ask a server that takes no key. It may take keys after an upgrade.
const UNSUPPORTED_MEMORY: Duration = Duration::from_secs(30);

/// The result of a write.
#[derive(Debug)]
pub(in crate::cli) enum Reply {
    Written(Results),
    /// A condition does not hold. The list may be empty if a compaction has preceded the repetition.
    Unmet(Vec<Conflict>),
    /// Nothing was written. The caller must write without a key.
    Fallback(Route),
}

/// The APIs that remain for a write without a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::cli) enum Route {
    Kv,
    OnlyV3,
}

#[derive(Debug, Error)]
pub(in crate::cli) enum WriteError {
    #[error(transparent)]
    Client(#[from] ClientError),
    #[error("the outcome of the write with the idempotency key {key} is unknown: {cause}")]
    Unknown { key: String, cause: ClientError },
    #[error("--idempotency-key needs /kv of revgate 2.0, with its upgrade finished: {0}")]
    Unsupported(ClientError),
}

/// Adds the advice for a command that has [`KeyFlag`].
impl From<WriteError> for CommandError {
    fn from(error: WriteError) -> CommandError {
        match error {
            WriteError::Client(error) => error.into(),
            WriteError::Unknown { ref key, .. } => CommandError::Failed(format!(
                "{error}\nTo get the result without writing twice, run the same command with {}, within 10 minutes of \
                 its first start",
                shell::option("--idempotency-key", key)
            )),
            WriteError::Unsupported(_) => CommandError::Failed(error.to_string()),
        }
    }
}

/// Sends the writes of one command.
#[derive(Debug)]
pub(in crate::cli) struct Writes<'a> {
    client: &'a Client,
    /// True if a member has responded. A refused connection then means an outage, and no wrong address.
    has_met_member: bool,
    /// The fallback for a server that takes no key, and the time until which it applies.
    unsupported: Option<(Route, Instant)>,
    /// True if a write that is refused as invalid or too large leads to a fallback.
    falls_back_after_refusal: bool,
}

impl<'a> Writes<'a> {
    pub(in crate::cli) fn new(client: &'a Client) -> Writes<'a> {
        Writes { client, has_met_member: false, unsupported: None, falls_back_after_refusal: true }
    }

    /// Returns refusals as errors, for writes that etcd's API cannot express. A fallback then means that the server
    /// takes no key.
    pub(in crate::cli) fn without_fallback_after_refusal(self) -> Writes<'a> {
        Writes { falls_back_after_refusal: false, ..self }
    }

    /// Runs a transaction in the format of `POST /kv` at most once. A key of the caller never leads to a fallback.
    pub(in crate::cli) async fn send(&mut self, key: &IdempotencyKey, txn: Bytes) -> Result<Reply, WriteError> {
        if let Some((route, until)) = self.unsupported
            && Instant::now() < until
        {
            return Ok(Reply::Fallback(route));
        }
        let (error, setback) = match Box::pin(self.repeat(&key.header(), &txn)).await {
            Attempt::Settled(result) => return Ok(result?),
            Attempt::Lost(cause) => return Err(WriteError::Unknown { key: key.text.clone(), cause }),
            Attempt::Failed(error, setback) => (error, setback),
        };
        match setback {
            Setback::Unsupported(_) if key.is_given => Err(WriteError::Unsupported(error)),
            Setback::Unsupported(route) => {
                self.unsupported = Some((route, Instant::now() + UNSUPPORTED_MEMORY));
                Ok(Reply::Fallback(route))
            }
            Setback::Rejected(route) if !key.is_given && self.falls_back_after_refusal => Ok(Reply::Fallback(route)),
            _ => Err(error.into()),
        }
    }

    /// Makes attempts on the members in turn, and returns their joint result. A slow attempt stays open beside the
    /// next one, because its response can still settle the write.
    async fn repeat(&mut self, key: &str, txn: &Bytes) -> Attempt {
        let client = self.client;
        let endpoints = Vec::from_iter((0..client.members()).map(|index| Endpoint { index, ..Endpoint::default() }));
        let is_in_doubt = || endpoints.iter().any(Endpoint::is_in_doubt);
        let (first, began) = (client.member(), SystemTime::now());
        let mut schedule = Schedule::new(client.timeout(), endpoints.len(), txn.len());
        let (mut attempts, mut probes) = (FuturesUnordered::new(), FuturesUnordered::new());
        let mut last_error = None;
        loop {
            tokio::select! {
                biased;
                Some((number, endpoint, attempt)) = attempts.next() => {
                    let endpoint: &Endpoint = endpoint;
                    client.select_member(endpoint.index);
                    self.has_met_member |= endpoint.has_kv.get() == Some(true);
                    let (error, setback) = match attempt {
                        Attempt::Settled(_) => return attempt,
                        Attempt::Failed(error, setback) => (error, Some(setback)),
                        Attempt::Lost(error) => (error, None),
                    };
                    endpoint.is_unreachable.set(setback == Some(Setback::Unreachable));
                    let is_final = |setback: &Setback| match setback {
                        Setback::Unreachable => {
                            !self.has_met_member && endpoints.iter().all(|endpoint| endpoint.is_unreachable.get())
                        }
                        Setback::Busy(_) => false,
                        _ => true,
                    };
                    match setback.filter(is_final) {
                        Some(setback) if !is_in_doubt() => return Attempt::Failed(error, setback),
                        Some(_) if !attempts.is_empty() => schedule.slow_down(),
                        _ => schedule.end(number, setback),
                    }
                    last_error = Some(error);
                }
                Some(endpoint) = probes.next() => {
                    let endpoint: &Endpoint = endpoint;
                    endpoint.is_probed.set(false);
                    if endpoint.has_kv.get() == Some(false) && !is_in_doubt() {
                        client.select_member(endpoint.index);
                        let error = last_error.unwrap_or_else(|| client.timed_out(schedule.probe_limit));
                        return Attempt::Failed(error, Setback::Unsupported(Route::OnlyV3));
                    }
                }
                () = sleep_until(schedule.deadline) => break,
                () = sleep_until(schedule.next) => {
                    // The clock of the deadline stops while the machine is suspended.
                    if began.elapsed().is_ok_and(|elapsed| elapsed > REPEAT_MAX) {
                        break;
                    }
                    let number = schedule.begin();
                    let endpoint = &endpoints[(first + number) % endpoints.len()];
                    attempts.push(async move { (number, endpoint, endpoint.attempt(client, key, txn).await) });
                    // A single lost response is too common to pay for a probe.
                    let is_suspect = number >= 2 * endpoints.len() && endpoint.has_kv.get().is_none();
                    if is_suspect && endpoint.is_in_doubt() && !endpoint.is_probed.replace(true) {
                        let limit = schedule.probe_limit;
                        probes.push(async move {
                            endpoint.probe(client, limit).await;
                            endpoint
                        });
                    }
                }
            }
        }
        let error = last_error.unwrap_or_else(|| client.timed_out(client.timeout()));
        if is_in_doubt() { Attempt::Lost(error) } else { Attempt::Failed(error, Setback::Unreachable) }
    }
}

/// The times of the attempts of one write.
#[derive(Debug)]
struct Schedule {
    members: usize,
    /// Number of attempts so far.
    begun: usize,
    /// Start of the next attempt.
    next: Instant,
    deadline: Instant,
    /// Time after which the next attempt starts beside a silent one.
    interval: Duration,
    /// Timeout for each request of a probe.
    probe_limit: Duration,
    pause: Duration,
}

impl Schedule {
    fn new(timeout: Duration, members: usize, txn_bytes: usize) -> Schedule {
        let (now, timeout) = (Instant::now(), timeout.min(REPEAT_MAX));
        // Even if `/kv` is silent everywhere, the timeout has room for three rounds and a probe.
        let share = timeout.div_f64(3.0 * (members + 1) as f64);
        let upload = Duration::from_secs((txn_bytes / UPLOAD_BYTES_PER_SEC) as u64);
        Schedule {
            members,
            begun: 0,
            next: now,
            deadline: now + timeout,
            interval: share.min(FAILOVER_MAX + upload),
            probe_limit: share.min(FAILOVER_MAX),
            pause: PAUSE_MIN,
        }
    }

    /// Registers the start of an attempt, and returns its number.
    fn begin(&mut self) -> usize {
        self.next = Instant::now() + self.interval;
        self.begun += 1;
        self.begun - 1
    }

    /// Registers the failure of an attempt. The next member is tried at once, and the next round after a pause.
    fn end(&mut self, number: usize, setback: Option<Setback>) {
        if number + 1 < self.begun {
            return;
        }
        self.next = Instant::now();
        if self.begun.is_multiple_of(self.members) {
            let asked = if let Some(Setback::Busy(time)) = setback { time.min(self.interval) } else { Duration::ZERO };
            // The time varies, so that the clients of a lost member do not return all at once.
            self.next += asked + self.pause.mul_f64(0.5 + fastrand::f64());
            self.pause = PAUSE_MAX.min(self.pause * 2);
        }
    }

    /// Gives the open attempts time to end. With a slow server, one would otherwise always be open, and prevent the
    /// fallback.
    fn slow_down(&mut self) {
        self.interval = REPEAT_MAX.min(self.interval * 2);
        self.next = Instant::now() + self.interval;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: Duration = Duration::from_mins(1);

    #[tokio::test(start_paused = true)]
    async fn a_key_is_not_repeated_for_longer_than_its_record_lives() {
        for (timeout, expected) in [(MINUTE, MINUTE), (Duration::MAX, 9 * MINUTE)] {
            assert_eq!(Schedule::new(timeout, 1, 0).deadline, Instant::now() + expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_the_end_of_a_round_causes_a_pause() {
        let (mut schedule, now) = (Schedule::new(MINUTE, 2, 0), Instant::now());
        let busy = Some(Setback::Busy(Duration::from_secs(2)));
        let first = schedule.begin();
        assert_eq!(schedule.next, now + FAILOVER_MAX);
        schedule.end(first, busy);
        assert_eq!(schedule.next, now);
        let second = schedule.begin();
        schedule.end(second, busy);
        assert!((2_025..=2_075).contains(&(schedule.next - now).as_millis()), "{schedule:?}");
    }
}
