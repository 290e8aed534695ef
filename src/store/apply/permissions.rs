//! Permission checks for commands from the log, and for reads that do not go through the log.
//!
//! A txn needs the permissions for both branches and all nested txns, no matter which branches it takes. Attaching a
//! key to a lease needs write permission for all keys of the lease, because revoking the lease deletes them. Listing
//! the keys of a lease needs read permission for all of them.

use std::collections::BTreeSet;

use super::ReplicatedState;
use crate::{
    base::{
        error::ApiError,
        proto::{
            etcdserverpb::{
                AlarmRequest, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
                alarm_request::AlarmAction, request_op,
            },
            revgatepb::{CopyRequest, Extension, command::Request},
        },
    },
    store::{
        auth::{Identity, KeyPermissions},
        lease::Lessor,
        mvcc::KeyRange,
    },
};

/// Checks that a user may execute a command.
pub(crate) fn authorize_command(
    state: &ReplicatedState,
    identity: &Identity,
    request: &Request,
) -> Result<(), ApiError> {
    let permissions = || state.auth.permissions(identity);
    match request {
        Request::Range(range) => authorize_range(&permissions()?, range),
        Request::Put(put) => Checker::new(&permissions()?, &state.lessor).put(put),
        Request::DeleteRange(delete) => Checker::new(&permissions()?, &state.lessor).delete(delete),
        Request::Txn(txn) => authorize_txn(&permissions()?, &state.lessor, txn),
        Request::LeaseRevoke(revoke) => authorize_lease_write(&permissions()?, &state.lessor, revoke.id),
        Request::LeaseGrant(_) => state.auth.check_user(&identity.user),
        Request::Alarm(AlarmRequest { action, .. }) if *action == AlarmAction::Get as i32 => {
            state.auth.check_user(&identity.user)
        }
        // A command without a rule needs the role `root`, so that new commands are safe by default.
        _ => state.auth.check_admin(&identity.user),
    }
}

/// Checks that a user may read the sums of an extension, and may take over its leases.
pub(super) fn authorize_extension(
    state: &ReplicatedState,
    identity: &Identity,
    extension: &Extension,
) -> Result<(), ApiError> {
    let permissions = state.auth.permissions(identity)?;
    for addition in &extension.additions {
        permissions.check_read(&KeyRange::Single(addition.key.clone()))?;
    }
    let mut owned = extension.leases.iter().filter(|lease| lease.owner != 0);
    owned.try_for_each(|lease| authorize_lease_write(&permissions, &state.lessor, lease.id))
}

/// Checks that a user may read a range.
pub(crate) fn authorize_range(permissions: &KeyPermissions, range: &RangeRequest) -> Result<(), ApiError> {
    permissions.check_read(&KeyRange::new(range.key.clone(), range.range_end.clone()))
}

/// Checks that a user may execute a txn, including all nested txns.
pub(crate) fn authorize_txn(permissions: &KeyPermissions, lessor: &Lessor, txn: &TxnRequest) -> Result<(), ApiError> {
    if permissions.is_unlimited() { Ok(()) } else { Checker::new(permissions, lessor).txn(txn) }
}

/// Checks that a user may write all keys of a lease. This is required to revoke the lease, to attach a key to it, and
/// to keep it alive. An unknown lease passes this check and is refused later.
pub(crate) fn authorize_lease_write(permissions: &KeyPermissions, lessor: &Lessor, lease: i64) -> Result<(), ApiError> {
    permissions.check_write_all(&|from| lessor.first_key_from(lease, from))
}

/// Checks that a user may read all keys of a lease. This is required to list them.
pub(crate) fn authorize_lease_read(permissions: &KeyPermissions, lessor: &Lessor, lease: i64) -> Result<(), ApiError> {
    permissions.check_read_all(&|from| lessor.first_key_from(lease, from))
}

/// Checks the writes of one command.
struct Checker<'c> {
    permissions: &'c KeyPermissions,
    lessor: &'c Lessor,
    /// Leases that the command attaches keys to. Each lease is checked only once.
    checked_leases: BTreeSet<i64>,
}

impl Checker<'_> {
    fn new<'c>(permissions: &'c KeyPermissions, lessor: &'c Lessor) -> Checker<'c> {
        Checker { permissions, lessor, checked_leases: BTreeSet::new() }
    }

    fn put(&mut self, put: &PutRequest) -> Result<(), ApiError> {
        let key = KeyRange::Single(put.key.clone());
        self.permissions.check_write(&key)?;
        // `ignore_value` needs no read permission, because the response does not contain the value.
        if put.prev_kv {
            self.permissions.check_read(&key)?;
        }
        if put.lease != 0 && self.checked_leases.insert(put.lease) {
            authorize_lease_write(self.permissions, self.lessor, put.lease)?;
        }
        Ok(())
    }

    fn delete(&self, delete: &DeleteRangeRequest) -> Result<(), ApiError> {
        let range = KeyRange::new(delete.key.clone(), delete.range_end.clone());
        self.permissions.check_write(&range)?;
        if delete.prev_kv { self.permissions.check_read(&range) } else { Ok(()) }
    }

    /// The copy itself checks the leases that it finds.
    fn copy(&self, copy: &CopyRequest) -> Result<(), ApiError> {
        let source = KeyRange::of_name(&copy.source);
        self.permissions.check_read(&source)?;
        if copy.is_move {
            self.permissions.check_write(&source)?;
        }
        self.permissions.check_write(&KeyRange::of_name(&copy.destination))
    }

    /// Checks all compares and operations of a txn. The recursion is bounded, because `validate` limits the nesting
    /// depth.
    fn txn(&mut self, txn: &TxnRequest) -> Result<(), ApiError> {
        for compare in &txn.compare {
            self.permissions.check_read(&KeyRange::new(compare.key.clone(), compare.range_end.clone()))?;
        }
        for RequestOp { request } in txn.success.iter().chain(&txn.failure) {
            match request {
                Some(request_op::Request::RequestRange(range)) => authorize_range(self.permissions, range)?,
                Some(request_op::Request::RequestPut(put)) => self.put(put)?,
                Some(request_op::Request::RequestDeleteRange(delete)) => self.delete(delete)?,
                Some(request_op::Request::RequestTxn(nested)) => self.txn(nested)?,
                Some(request_op::Request::RequestCopy(copy)) => self.copy(copy)?,
                Some(request_op::Request::RequestChangedKeys(read)) => {
                    self.permissions.check_read(&KeyRange::new(read.key.clone(), read.range_end.clone()))?;
                }
                None => {}
            }
        }
        Ok(())
    }
}
