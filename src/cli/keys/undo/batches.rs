//! Writes a plan in several transactions, for `--steps`. Each write requires that its key is still as in the plan.
//!
//! etcd's API does not report the limits of a member, so a transaction that is refused for its size is split. A key
//! that cannot be written is reported, and the other keys are still written.

use std::{io, time::Duration};

use bytes::Bytes;
use futures_util::TryStreamExt as _;
use tokio::time::{Instant, sleep};

use super::{
    lease_order::LeaseOrder,
    plan::Plan,
    step::{Action, Step},
};
use crate::{
    base::{
        error::ApiError,
        proto::etcdserverpb::{
            Compare, DeleteRangeRequest, PutRequest, RangeRequest, TxnRequest, TxnResponse,
            compare::{CompareResult, CompareTarget, TargetUnion},
            request_op::Request,
        },
    },
    cli::client::{
        Client, ClientError, CommandError, IdempotencyKey, Reply, WriteError, Writes,
        steps::{self, V3_STEPS_MAX},
    },
    service::simple_txn::operation,
};

/// Maximum size of a transaction with several steps, in bytes: less than the default of `--max-request-bytes`.
const TXN_BYTES_MAX: usize = 1 << 20;
/// Pause after a quota has refused a transaction for its rate.
const RATE_PAUSE: Duration = Duration::from_millis(250);
/// Longest wait for a rate. At one write per second, a full transaction takes 128 s.
const RATE_WAIT_MAX: Duration = Duration::from_secs(150);

/// Reason why a step was not written.
#[derive(Debug)]
pub(super) enum Obstacle {
    /// The key was written after the plan, at this revision.
    Changed(i64),
    /// The key was deleted after the plan.
    Deleted,
    /// The lease of the key ended after the plan.
    LeaseEnded,
    /// The step alone exceeds a limit of the member.
    TooLarge(ClientError),
}

/// Progress of a plan.
#[derive(Debug, Default)]
pub(super) struct Outcome {
    /// Number of keys that have the planned state.
    pub(super) written: u64,
    /// Number of keys that changed after the plan.
    pub(super) conflicts: u64,
    /// Number of keys that exceed a limit.
    pub(super) too_large: u64,
    /// Revision of the store after the last transaction.
    pub(super) revision: i64,
}

/// Writes steps, and passes each failed step to `report`.
pub(super) struct Writer<'a, Report> {
    client: &'a Client,
    writes: Writes<'a>,
    report: Report,
    steps_max: usize,
    bytes_max: usize,
    /// The steps of the next transaction, and their size.
    batch: Vec<Step>,
    batch_bytes: usize,
    pub(super) outcome: Outcome,
}

impl<'a, Report: FnMut(&Step, &Obstacle) -> io::Result<()>> Writer<'a, Report> {
    pub(super) fn new(client: &'a Client, report: Report) -> Self {
        Writer {
            client,
            writes: Writes::new(client),
            report,
            steps_max: V3_STEPS_MAX,
            bytes_max: TXN_BYTES_MAX,
            batch: Vec::new(),
            batch_bytes: 0,
            outcome: Outcome::default(),
        }
    }

    /// Writes all steps of the plans. After an error, the outcome of the last transaction may be unknown.
    pub(super) async fn write_plans(&mut self, plans: &mut [Plan<'_>]) -> Result<(), CommandError> {
        let mut order = LeaseOrder::new(plans.iter().flat_map(Plan::leases));
        for plan in plans {
            while let Some(step) = plan.next_write().await? {
                self.add(order.push(step)).await?;
            }
            self.flush().await?;
        }
        while let Some(steps) = order.pop_remaining() {
            self.add(steps).await?;
        }
        self.flush().await
    }

    /// Adds steps that belong into one transaction.
    async fn add(&mut self, steps: Vec<Step>) -> Result<(), CommandError> {
        let bytes: usize = steps.iter().map(Step::bytes).sum();
        if self.batch.len() + steps.len() > self.steps_max || self.batch_bytes + bytes > self.bytes_max {
            self.flush().await?;
        }
        self.batch_bytes += bytes;
        self.batch.extend(steps);
        Ok(())
    }

    async fn flush(&mut self) -> Result<(), CommandError> {
        self.batch_bytes = 0;
        // The last part is the next one. Each attempt finishes or shortens a part.
        let mut parts = vec![std::mem::take(&mut self.batch)];
        while let Some(mut steps) = parts.pop() {
            if steps.is_empty() {
                continue;
            }
            let obstacle = match despite_rate(async || self.write(&steps).await).await {
                Ok(written_at) => {
                    let count = steps.len();
                    if let Some(revision) = written_at {
                        self.outcome.revision = revision;
                        self.outcome.written += count as u64;
                        continue;
                    }
                    steps = self.without_conflicts(steps).await?;
                    if steps.len() < count {
                        parts.push(steps);
                        continue;
                    }
                    // A key was created, and is already deleted again.
                    Obstacle::Deleted
                }
                Err(CommandError::Client(error)) => self.obstacle(error, &steps)?,
                Err(error) => return Err(error),
            };
            if let [step] = &steps[..] {
                self.give_up(step, &obstacle)?;
            } else {
                let second_half = steps.split_off(steps.len() / 2);
                parts.extend([second_half, steps]);
            }
        }
        Ok(())
    }

    /// Writes all steps if none of their keys has changed, and then returns the revision of the store.
    async fn write(&mut self, steps: &[Step]) -> Result<Option<i64>, CommandError> {
        if let Some(txn) = kv_transaction(steps) {
            match self.writes.send(&IdempotencyKey::generate()?, txn).await {
                Ok(Reply::Written(results)) => return Ok(Some(results.revision)),
                Ok(Reply::Unmet(_)) => return Ok(None),
                Ok(Reply::Fallback(_)) => {}
                Err(WriteError::Client(error)) => return Err(error.into()),
                // A second run needs no key: its conditions keep a step from being written twice.
                Err(error) => return Err(CommandError::Failed(error.to_string())),
            }
        }
        let response: TxnResponse = self.client.call_once("/v3/kv/txn", &transaction(steps)).await?;
        Ok(response.succeeded.then(|| response.header.unwrap_or_default().revision))
    }

    /// Returns the obstacle behind a refusal, and lowers the limit that it reveals. Other errors are returned.
    fn obstacle(&mut self, error: ClientError, steps: &[Step]) -> Result<Obstacle, ClientError> {
        if error.is(&ApiError::LeaseNotFound) {
            return Ok(Obstacle::LeaseEnded);
        }
        if error.is(&ApiError::TooManyOps) {
            self.steps_max = self.steps_max.min(steps.len().div_ceil(2));
        } else if !error.is_too_large() {
            return Err(error);
        } else if steps.len() > 1 {
            self.bytes_max = self.bytes_max.min(steps.iter().map(Step::bytes).sum::<usize>() / 2);
        }
        Ok(Obstacle::TooLarge(error))
    }

    /// Returns the steps whose keys are unchanged, and reports the others.
    async fn without_conflicts(&mut self, steps: Vec<Step>) -> Result<Vec<Step>, CommandError> {
        let read = |step: &Step| RangeRequest { key: step.key.clone(), keys_only: true, ..Default::default() };
        let reads = Vec::from_iter(steps.iter().map(read));
        let responses: Vec<_> = self.client.read_each(&reads).try_collect().await?;
        let mut unchanged = Vec::new();
        for (step, response) in steps.into_iter().zip(responses) {
            self.outcome.revision = response.header.unwrap_or_default().revision;
            match response.kvs.first().map_or(0, |entry| entry.mod_revision) {
                revision if revision == step.revision => unchanged.push(step),
                0 if step.action == Action::Delete => self.outcome.written += 1,
                0 => self.give_up(&step, &Obstacle::Deleted)?,
                revision => self.give_up(&step, &Obstacle::Changed(revision))?,
            }
        }
        Ok(unchanged)
    }

    fn give_up(&mut self, step: &Step, obstacle: &Obstacle) -> io::Result<()> {
        match obstacle {
            Obstacle::TooLarge(_) => self.outcome.too_large += 1,
            _ => self.outcome.conflicts += 1,
        }
        (self.report)(step, obstacle)
    }
}

/// Fails if the member would refuse a step. Writes nothing, because the condition of the request never holds.
pub(super) async fn try_out(client: &Client, step: &Step) -> Result<(), CommandError> {
    let mut request = transaction(std::slice::from_ref(step));
    request.compare = vec![condition(&step.key, CompareResult::Less, 0)];
    despite_rate(async || Ok(client.call_once::<TxnResponse>("/v3/kv/txn", &request).await?)).await.map(drop)
}

/// Repeats a write while a quota refuses it for its rate.
pub(super) async fn despite_rate<T>(
    mut write: impl AsyncFnMut() -> Result<T, CommandError>,
) -> Result<T, CommandError> {
    let deadline = Instant::now() + RATE_WAIT_MAX;
    loop {
        match write().await {
            Err(CommandError::Client(error)) if error.exceeds_rate() && Instant::now() < deadline => {
                sleep(RATE_PAUSE).await;
            }
            outcome => return outcome,
        }
    }
}

/// Like [`transaction`], for `POST /kv`. Returns `None` if a key ends in a slash, which stands for a folder there.
fn kv_transaction(batch: &[Step]) -> Option<Bytes> {
    if batch.iter().any(|step| step.key.ends_with(b"/")) {
        return None;
    }
    let conditions = Vec::from_iter(batch.iter().map(|step| steps::is_at(&step.key, step.revision)));
    let writes = batch.iter().map(|Step { action, key, value, lease, .. }| match action {
        Action::Delete => steps::delete(key),
        _ => steps::put(key, value, *lease),
    });
    Some(steps::transaction(&conditions, &Vec::from_iter(writes)))
}

/// Returns a transaction that writes all steps if none of their keys has changed.
pub(super) fn transaction(steps: &[Step]) -> TxnRequest {
    let write = |Step { action, key, value, lease, .. }: &Step| match action {
        Action::Delete => Request::RequestDeleteRange(DeleteRangeRequest { key: key.clone(), ..Default::default() }),
        _ => Request::RequestPut(PutRequest {
            key: key.clone(),
            value: value.clone(),
            lease: *lease,
            ..Default::default()
        }),
    };
    TxnRequest {
        compare: steps.iter().map(|step| condition(&step.key, CompareResult::Equal, step.revision)).collect(),
        success: steps.iter().map(write).map(operation).collect(),
        failure: Vec::new(),
    }
}

/// Compares the revision of a key. A missing key is at revision 0.
pub(super) fn condition(key: &Bytes, result: CompareResult, revision: i64) -> Compare {
    Compare {
        result: result.into(),
        target: CompareTarget::Mod.into(),
        key: key.clone(),
        target_union: Some(TargetUnion::ModRevision(revision)),
        ..Default::default()
    }
}
