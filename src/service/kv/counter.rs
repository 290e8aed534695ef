//! Adds to the number in a key.
//!
//! An addition is one command. A followed etcd has no such command, so the member reads the key there, and replaces it
//! if it is unchanged.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use tokio::{
    sync::{Mutex, MutexGuard},
    time::{Instant, sleep, timeout},
};

use super::{
    KvService,
    conditions::{Condition, Unmet},
    simple_txn::{first_entry, operation},
    single_key::KeyRead,
    steps::addition,
    write::Timed,
    write_types::{Add, Outcome, WriteResult},
};
use crate::{
    base::{
        error::ApiError,
        proto::{
            etcdserverpb::{PutRequest, RangeRequest, TxnRequest, request_op::Request as Op},
            mvccpb::KeyValue,
        },
    },
    cluster::node::{Caller, wrong_outcome},
    store::apply,
};

/// Number of queues for additions that take several commands. Keys with the same hash share one.
const ADDITION_QUEUES: usize = 1_024;
/// Longest pause of the leader between two queued additions, as a multiple of the duration of one.
const PAUSE_ADDITIONS_MAX: f64 = 4.0;
/// Maximum time for retrying an addition that conflicts with writes through other members.
const RETRY_TIME_MAX: Duration = Duration::from_secs(5);

/// The queues for additions that take several commands. Each has the duration of its last attempt.
#[derive(Clone, Debug)]
pub(super) struct AdditionQueues(Arc<[Mutex<Duration>]>);

impl AdditionQueues {
    pub(super) fn new() -> AdditionQueues {
        AdditionQueues((0..ADDITION_QUEUES).map(|_| Mutex::default()).collect())
    }
}

impl KvService {
    pub(super) async fn add(&self, caller: &Caller, add: Add) -> Result<Timed, ApiError> {
        if add.ttl_secs.is_some() {
            self.core.require_extensions(caller, "'add' with 'ttl'").await?;
        }
        if self.core.has_extensions() {
            self.add_in_one_command(caller, add).await
        } else {
            Box::pin(self.read_and_replace(caller, add)).await
        }
    }

    async fn add_in_one_command(&self, caller: &Caller, add: Add) -> Result<Timed, ApiError> {
        let Add { key, amount, ttl_secs, conditions } = add;
        let (step, mut extension) = addition(&key, amount, ttl_secs);
        let (answer, verdict) = self.write_if(caller, &key, conditions, step, &mut extension).await?;
        let outcome = match (verdict, answer.response.responses.first().and_then(first_entry)) {
            (Ok(_), Some(entry)) => Outcome::Added { sum: entry.value.clone() },
            (Ok(_), None) => return Err(wrong_outcome("addition")),
            (Err(unmet), _) => unmet.into(),
        };
        Ok(answer.map(|response| WriteResult::at(response.header, outcome)))
    }

    async fn read_and_replace(&self, caller: &Caller, add: Add) -> Result<Timed, ApiError> {
        let Add { key, amount, conditions, .. } = add;
        let read = RangeRequest { key: key.clone(), ..Default::default() };
        let mut last_duration = self.queue_addition(&key).await?;
        let deadline = Instant::now() + RETRY_TIME_MAX;
        while Instant::now() < deadline {
            let began = Instant::now();
            let KeyRead { revision, found, .. } = self.get(caller, &read).await?;
            let mod_revision = found.as_ref().map_or(0, |kv| kv.mod_revision);
            if !conditions.allow(mod_revision) {
                return Ok(WriteResult::new(revision, Unmet { key, mod_revision, conditions }.into()).into());
            }
            let sum = Bytes::from(apply::sum(&key, found.as_ref().map(|kv| &kv.value[..]), amount)?);
            let answer = self.txn(caller, replace_unchanged(&key, found, sum.clone())).await?;
            if answer.response.succeeded {
                *last_duration = began.elapsed();
                return Ok(answer.map(|response| WriteResult::at(response.header, Outcome::Added { sum })));
            }
        }
        Err(ApiError::TooManyRequests)
    }

    /// Waits until no other client of this member adds to a key in several commands. The caller stores the duration of
    /// its attempt in the guard.
    async fn queue_addition(&self, key: &[u8]) -> Result<MutexGuard<'_, Duration>, ApiError> {
        let queue = &self.addition_queues.0[crc32c::crc32c(key) as usize % ADDITION_QUEUES];
        if let Ok(guard) = queue.try_lock() {
            return Ok(guard);
        }
        let guard = timeout(self.core.request_timeout, queue.lock()).await.map_err(|_| ApiError::TooManyRequests)?;
        if self.core.members.has_peers() && self.core.consensus.status().is_leader {
            // Without pauses, the leader would change the key before each addition of a follower arrives.
            sleep(guard.mul_f64(PAUSE_ADDITIONS_MAX * fastrand::f64()).min(self.core.settings.election_timeout)).await;
        }
        Ok(guard)
    }
}

/// Returns a txn that sets the value of a key and keeps its lease, if the key is still as it was `found`.
fn replace_unchanged(key: &Bytes, found: Option<KeyValue>, value: Bytes) -> TxnRequest {
    let (unchanged, lease) =
        found.map_or((Condition::Missing, 0), |kv| (Condition::Revision(kv.mod_revision), kv.lease));
    let put = PutRequest { key: key.clone(), value, lease, ..Default::default() };
    TxnRequest {
        compare: vec![unchanged.compare(key.clone())],
        success: vec![operation(Op::RequestPut(put))],
        failure: Vec::new(),
    }
}
