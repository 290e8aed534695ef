//! The disk space that a command needs.

use super::{ReplicatedState, receipt::RECORDED_READ_BYTES_MAX};
use crate::{
    base::proto::{
        etcdserverpb::{DeleteRangeRequest, PutRequest, RequestOp, TxnRequest, request_op},
        revgatepb::{Command, CopySize, ImportedChange, command::Request, follow_request::Step},
    },
    store::{
        mvcc::KeyRange,
        space::{Demand, Effect},
    },
};

/// Upper bound for the part of an idempotency record that each step of a write adds, in bytes.
const STEP_RECEIPT_BYTES: u64 = 64;

impl ReplicatedState {
    /// Like [`ReplicatedState::demand`], with the record of an idempotency key.
    pub(crate) fn command_demand(&self, command: &Command) -> Demand {
        let Some(request) = &command.request else { return Demand::default() };
        let record_bytes = match request {
            _ if command.idempotency().is_none() => return self.demand(request),
            Request::Txn(txn) => {
                RECORDED_READ_BYTES_MAX + STEP_RECEIPT_BYTES * txn.success.len().max(txn.failure.len()) as u64
            }
            _ => STEP_RECEIPT_BYTES,
        };
        // The table's own limit leaves the reserve, so a delete with a key still counts as a delete.
        self.demand(request) + Demand::deletes(Effect::of_put(record_bytes))
    }

    /// Returns the kind of work in a command, and an upper bound for its effect on the data file.
    pub(crate) fn demand(&self, request: &Request) -> Demand {
        use Request::*;
        match request {
            Put(put) => self.put_demand(put),
            Txn(txn) => self.txn_demand(txn),
            DeleteRange(delete) => self.delete_demand(delete),
            LeaseRevoke(_) => Demand::deletes(self.deletion(request).effect() + Effect::ROW),
            LeaseGrant(_) => Demand::adds(Effect::ROW),
            AuthUserAdd(_) | AuthRoleAdd(_) | AuthUserGrantRole(_) | AuthRoleGrantPermission(_) => {
                Demand::adds(Effect::ROW + Effect::of_put(request.encoded_len() as u64))
            }
            // An operator must be able to log in, to lock out a writer, and to replace a member.
            Authenticate(_)
            | AuthEnable(_)
            | AuthDisable(_)
            | AuthUserChangePassword(_)
            | AuthUserDelete(_)
            | AuthUserRevokeRole(_)
            | AuthRoleDelete(_)
            | AuthRoleRevokePermission(_)
            | QuotaSet(_)
            | MemberAdd(_)
            | MemberUpdate(_)
            | MemberRemove(_)
            | ClusterMemberAttrSet(_) => Demand::default(),
            LeaseCheckpoint(renewals) => {
                renewals.checkpoints.iter().map(|_| Demand { effect: Effect::ROW, ..Demand::default() }).sum()
            }
            Compaction(_) | Alarm(_) | FeatureLevelSet(_) | PageKeySet(_) | DowngradeInfoSet(_) => Demand::default(),
            Range(_) | AuthUserGet(_) | AuthUserList(_) | AuthRoleGet(_) | AuthRoleList(_) => Demand::default(),
            Follow(follow) => follow.step.as_ref().map_or(Demand::default(), step_demand),
        }
    }

    fn put_demand(&self, put: &PutRequest) -> Demand {
        let kept_bytes =
            if put.ignore_value { self.store.usage_of(&KeyRange::Single(put.key.clone())).bytes } else { 0 };
        Demand::adds(Effect::of_put((put.key.len() + put.value.len()) as u64 + kept_bytes))
    }

    fn delete_demand(&self, delete: &DeleteRangeRequest) -> Demand {
        if delete.range_end.is_empty() {
            return Demand::deletes(Effect::of_tombstones(1, delete.key.len() as u64));
        }
        Demand::deletes(self.range_deletion(delete).effect())
    }

    fn txn_demand(&self, txn: &TxnRequest) -> Demand {
        let of_operation = |operation: &RequestOp| match &operation.request {
            Some(request_op::Request::RequestPut(put)) => self.put_demand(put),
            Some(request_op::Request::RequestDeleteRange(delete)) => self.delete_demand(delete),
            Some(request_op::Request::RequestTxn(nested)) => self.txn_demand(nested),
            Some(request_op::Request::RequestCopy(copy)) => copy.allowance.map_or(Demand::default(), copy_demand),
            Some(request_op::Request::RequestRange(_) | request_op::Request::RequestChangedKeys(_)) | None => {
                Demand::default()
            }
        };
        let of_branch = |branch: &[RequestOp]| branch.iter().map(of_operation).sum::<Demand>();
        of_branch(&txn.success).or(of_branch(&txn.failure))
    }
}

fn copy_demand(size: CopySize) -> Demand {
    let puts = Effect::of_puts(size.put_keys, size.put_bytes(), size.largest_put_bytes);
    Demand::adds(puts + Effect::of_tombstones(size.deleted_keys, size.deleted_name_bytes))
}

fn step_demand(step: &Step) -> Demand {
    match step {
        Step::Changes(imported) => imported.changes.iter().map(change_demand).sum(),
        // The permissions of etcd must arrive even on a full disk.
        Step::Users(_) | Step::Leases(_) | Step::Compact(_) | Step::StartCopy(_) | Step::EndCopy(_) => {
            Demand::default()
        }
        Step::EqualHash(_) | Step::Hold(_) | Step::Release(_) | Step::Thawed(_) | Step::TakeOver(_) | Step::Stop(_) => {
            Demand::default()
        }
    }
}

fn change_demand(change: &ImportedChange) -> Demand {
    match &change.kv {
        Some(kv) if kv.version > 0 => Demand::adds(Effect::of_put((kv.key.len() + kv.value.len()) as u64)),
        Some(kv) => Demand::deletes(Effect::of_tombstones(1, kv.key.len() as u64)),
        None => Demand::default(),
    }
}
