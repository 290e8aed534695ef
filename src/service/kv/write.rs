//! Executes the writes of `/kv`: chooses the command for each, and evaluates its conditions.

use bytes::Bytes;

use super::{
    KvService,
    conditions::{Condition, Conditions, Unmet},
    simple_txn::{first_entry, result_form},
    steps::{conditional_txn, leased_put},
    write_types::{Lifetime, Outcome, Put, Refusal, Txn, TxnSteps, Write, WriteResult},
};
use crate::{
    base::{
        error::ApiError,
        proto::{
            etcdserverpb::{
                DeleteRangeRequest, LeaseKeepAliveRequest, PutRequest, RangeRequest, ResponseHeader, TxnRequest,
                TxnResponse, request_op::Request as Op,
            },
            mvccpb::KeyValue,
            revgatepb::{Extension, NewLease},
        },
    },
    cluster::node::{Caller, UnaryResponse, wrong_outcome},
    service::lease::LeaseService,
    store::{apply::validate, members::Feature},
};

/// Number of steps, and of conditions, that a transaction may have, unless `--max-txn-ops` allows more.
const STEPS_MAX: usize = 10_000;

/// The result of a write, with the times of its stages.
pub(super) type Timed = UnaryResponse<WriteResult>;

/// The condition under which a txn has written, which is `None` for an unconditional write.
type Verdict = Result<Option<Condition>, Unmet>;

impl KvService {
    /// Executes a write. A condition that does not hold is an outcome, and no error.
    pub(crate) async fn write(&self, caller: &Caller, write: Write) -> Result<Timed, ApiError> {
        // All other writes are boxed to keep the future of a plain put small.
        match write {
            Write::Put(put) if put.is_plain() => self.put_plain(caller, put).await,
            Write::Put(put) => Box::pin(self.put_with_options(caller, put)).await,
            Write::Delete { key, conditions } if conditions.is_empty() => {
                Box::pin(self.delete_all(caller, key, Bytes::new())).await
            }
            Write::Delete { key, conditions } => Box::pin(self.delete_if(caller, key, conditions)).await,
            Write::DeleteRange { key, range_end } => Box::pin(self.delete_all(caller, key, range_end)).await,
            Write::Add(add) => Box::pin(self.add(caller, add)).await,
            Write::Renew { key, conditions } => Ok(Box::pin(self.renew(caller, key, conditions)).await?.into()),
            Write::Txn(txn) => Box::pin(self.transact(caller, *txn)).await,
        }
    }

    /// Returns the maximum memory that the result of a write needs, in bytes.
    pub(crate) fn write_memory(&self, write: &Write) -> usize {
        if let Write::Txn(txn) = write { self.txn_memory(&txn.request, self.steps_max()) } else { 0 }
    }

    async fn put_plain(&self, caller: &Caller, put: Put) -> Result<Timed, ApiError> {
        let lease = if let Lifetime::Lease(id) = put.lifetime { id } else { 0 };
        let request = PutRequest { key: put.key.clone(), value: put.value, lease, ..Default::default() };
        let answer = self.put(caller, request).await?;
        Ok(answer.map(|response| self.result_of_put(&put.key, response.header, None)))
    }

    /// Executes a put with a TTL or with conditions.
    async fn put_with_options(&self, caller: &Caller, put: Put) -> Result<Timed, ApiError> {
        let Put { key, value, lifetime, conditions } = put;
        let (request, mut extension) = leased_put(key.clone(), value, lifetime);
        if conditions.is_empty() && self.core.has_extensions() {
            let answer = self.extended_put(caller, request, &mut extension).await?;
            return Ok(answer.map(|response| self.result_of_put(&key, response.header, extension.leases.pop())));
        }
        let (answer, verdict) =
            self.write_if(caller, &key, conditions, Op::RequestPut(request), &mut extension).await?;
        let granted = extension.leases.pop();
        Ok(answer.map(|TxnResponse { header, .. }| match verdict {
            Ok(None) => self.result_of_put(&key, header, granted),
            Ok(Some(held)) => WriteResult::at(header, Outcome::Put { is_new: held == Condition::Missing, granted }),
            Err(unmet) => WriteResult::at(header, unmet.into()),
        }))
    }

    /// Returns the result of an unconditional put. It needs no permission to read: a client that may write a key can
    /// also find out with another put if the key exists.
    fn result_of_put(&self, key: &[u8], header: Option<ResponseHeader>, granted: Option<NewLease>) -> WriteResult {
        let revision = header.map_or(0, |header| header.revision);
        let is_new = self.core.figures().was_created(key, revision);
        WriteResult::new(revision, Outcome::Put { is_new, granted })
    }

    async fn delete_all(&self, caller: &Caller, key: Bytes, range_end: Bytes) -> Result<Timed, ApiError> {
        let answer = self.delete_range(caller, DeleteRangeRequest { key, range_end, prev_kv: false }).await?;
        Ok(answer.map(|response| WriteResult::at(response.header, Outcome::Deleted { keys: response.deleted })))
    }

    async fn delete_if(&self, caller: &Caller, key: Bytes, conditions: Conditions) -> Result<Timed, ApiError> {
        let delete = Op::RequestDeleteRange(DeleteRangeRequest { key: key.clone(), ..Default::default() });
        let (answer, verdict) = self.write_if(caller, &key, conditions, delete, &mut Extension::default()).await?;
        let outcome = match verdict {
            Ok(held) => Outcome::Deleted { keys: i64::from(held != Some(Condition::Missing)) },
            Err(unmet) => unmet.into(),
        };
        Ok(answer.map(|response| WriteResult::at(response.header, outcome)))
    }

    /// Executes an operation in a txn, unless the key meets none of the conditions. Returns the last response.
    pub(super) async fn write_if(
        &self,
        caller: &Caller,
        key: &Bytes,
        conditions: Conditions,
        op: Op,
        extension: &mut Extension,
    ) -> Result<(UnaryResponse<TxnResponse>, Verdict), ApiError> {
        let mut condition = conditions.0.first().copied();
        // All compares of a txn must hold, so each txn tries one condition. A failed txn returns the current revision.
        for _ in 0..=2 * conditions.0.len() {
            let txn = conditional_txn(key, condition.as_slice(), op.clone());
            let answer = self.execute_txn(caller, txn, extension).await?;
            if answer.response.succeeded {
                return Ok((answer, Ok(condition)));
            }
            let mod_revision = answer.response.responses.first().and_then(first_entry).map_or(0, |kv| kv.mod_revision);
            condition = conditions.holding(mod_revision);
            if condition.is_none() {
                return Ok((answer, Err(Unmet { key: key.clone(), mod_revision, conditions })));
            }
        }
        // A key never returns to a revision, and is missing at most once between two of them. So the loop has enough tries.
        Err(wrong_outcome("conditional write"))
    }

    async fn transact(&self, caller: &Caller, Txn { request, mut extension }: Txn) -> Result<Timed, ApiError> {
        if !extension.is_empty() {
            self.core.require_extensions(caller, "a step with 'ttl' or 'add'").await?;
        }
        self.require_steps(caller, &request).await?;
        let conditions = request.compare.clone();
        let forms = request.success.iter().map(result_form).collect();
        let answer = self.execute_txn(caller, request, &mut extension).await?;
        Ok(answer.map(|response| {
            let header = response.header;
            let outcome = if response.succeeded {
                Outcome::Txn(Box::new(TxnSteps { response, forms, extension }))
            } else {
                Outcome::Refused(Refusal::TxnUnmet { conditions, found: response.responses })
            };
            WriteResult::at(header, outcome)
        }))
    }

    /// Returns the maximum number of steps in a transaction, and of its conditions.
    pub(crate) fn steps_max(&self) -> usize {
        STEPS_MAX.max(self.txn_ops_max)
    }

    /// Fails if a transaction exceeds what etcd can do, and the cluster cannot do more yet.
    async fn require_steps(&self, caller: &Caller, request: &TxnRequest) -> Result<(), ApiError> {
        let is_long = request.compare.len().max(request.success.len()) > self.txn_ops_max;
        if !is_long && !request.exceeds_etcd() {
            return Ok(());
        }
        match self.core.obstacle_to(Feature::Copies, caller).await? {
            None => Ok(()),
            Some(_) if is_long => Err(ApiError::TooManyOps),
            Some(obstacle) => Err(ApiError::Malformed(format!(
                "copy, move and unchanged_since are not supported {obstacle}. Nothing was written."
            ))),
        }
    }

    /// Executes a txn whose extension may be empty. Only a txn without an extension can be a read.
    async fn execute_txn(
        &self,
        caller: &Caller,
        request: TxnRequest,
        extension: &mut Extension,
    ) -> Result<UnaryResponse<TxnResponse>, ApiError> {
        validate::check_kv_txn(&request, self.steps_max())?;
        if extension.is_empty() {
            self.valid_txn(caller, request).await
        } else {
            self.valid_extended_txn(caller, request, extension).await
        }
    }

    async fn renew(&self, caller: &Caller, key: Bytes, conditions: Conditions) -> Result<WriteResult, ApiError> {
        let leases = LeaseService { core: self.core.clone() };
        // A linearizable read would wait until a follower has caught up, so the leader checks the key instead.
        if leases.has_remote_leader()
            && let Ok((revision, Some(kv))) = self.get_without_value(caller, &key, true).await
            && kv.lease != 0
            && conditions.allow(kv.mod_revision)
            && let Some(ttl_secs @ 1..) = leases.keep_key_alive(caller, kv).await
        {
            return Ok(WriteResult::new(revision, Outcome::Renewed { ttl_secs }));
        }
        let (revision, found) = self.get_without_value(caller, &key, false).await?;
        let mod_revision = found.as_ref().map_or(0, |kv| kv.mod_revision);
        let outcome = match found.map(|kv| kv.lease) {
            _ if !conditions.allow(mod_revision) => Unmet { key, mod_revision, conditions }.into(),
            None => Outcome::Refused(Refusal::Missing(key)),
            Some(0) => Outcome::Refused(Refusal::WithoutTtl(key)),
            Some(id) => match leases.keep_alive(caller, LeaseKeepAliveRequest { id }).await?.ttl {
                0 => Outcome::Refused(Refusal::Expired(key)),
                ttl_secs => Outcome::Renewed { ttl_secs },
            },
        };
        Ok(WriteResult::new(revision, outcome))
    }

    /// Reads a key, and the revision of the store. No budget counts the value, so it must not be kept during a wait.
    async fn get_without_value(
        &self,
        caller: &Caller,
        key: &Bytes,
        serializable: bool,
    ) -> Result<(i64, Option<KeyValue>), ApiError> {
        let read = self.get(caller, &RangeRequest { key: key.clone(), serializable, ..Default::default() }).await?;
        Ok((read.revision, read.found.map(|kv| KeyValue { value: Bytes::new(), ..kv })))
    }
}

impl Put {
    /// Returns true if etcd's put can express the write.
    fn is_plain(&self) -> bool {
        self.conditions.is_empty() && !matches!(self.lifetime, Lifetime::Ttl(_))
    }
}
