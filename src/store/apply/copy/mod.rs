//! The steps `copy` and `move` of a txn.
//!
//! No earlier step writes their source or their destination, so both are read at the revision before the txn. The
//! proposing member measures the changes with the code that apply uses, and puts their size into the command.

mod changes;
mod limits;
mod missing_slash;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use bytes::Bytes;

use self::{
    changes::{Change, Comparison},
    limits::check_sizes,
};
use super::{Failure, ReplicatedState, permissions::authorize_lease_write};
use crate::{
    base::{
        error::ApiError,
        proto::{
            etcdserverpb::TxnRequest,
            revgatepb::{CopyRequest, CopyResponse, CopySize},
        },
    },
    store::{
        auth::Identity,
        mvcc::{KeyRange, WriteTxn},
    },
};

/// Executes the copies of one txn.
pub(super) struct Copier<'s> {
    state: &'s ReplicatedState,
    /// The user of the command; `None` for a command of a member.
    identity: Option<&'s Identity>,
    allowance: CopySize,
    used: CopySize,
    /// Leases to which the user may attach keys.
    checked_leases: BTreeSet<i64>,
}

impl<'s> Copier<'s> {
    /// Returns `None` if the txn has no copy.
    pub(super) fn of(
        state: &'s ReplicatedState,
        identity: Option<&'s Identity>,
        txn: &TxnRequest,
    ) -> Option<Box<Copier<'s>>> {
        txn.copies().next()?;
        let (allowance, used) = (txn.copy_allowance(), CopySize::default());
        Some(Box::new(Copier { state, identity, allowance, used, checked_leases: BTreeSet::new() }))
    }

    /// Fails if the copies of a txn exceed the constant limits.
    pub(super) fn check_sizes(&self, txn: &TxnRequest) -> Result<(), Failure> {
        check_sizes(&self.state.store, self.state.store.revision(), txn)
    }

    pub(super) fn copy(&mut self, txn: &mut WriteTxn<'_>, copy: &CopyRequest) -> Result<CopyResponse, Failure> {
        let mut response = CopyResponse::default();
        let comparison = Comparison { state: self.state, revision: self.state.store.revision(), copy };
        comparison.visit(&mut |change| {
            self.used = self.used + change.size();
            if !self.used.is_within(&self.allowance) {
                return Err(ApiError::CopyOutgrown.into());
            }
            match change {
                Change::Put { key, value, lease, is_new } => {
                    self.check_lease(lease)?;
                    *if is_new { &mut response.created } else { &mut response.updated } += 1;
                    txn.put(key, value, lease)?;
                }
                Change::DeleteSurplus(key) => response.deleted += txn.delete_range(&KeyRange::Single(key))?,
                Change::DeleteSource(key) => _ = txn.delete_range(&KeyRange::Single(key))?,
            }
            Ok(())
        })?;
        Ok(response)
    }

    fn check_lease(&mut self, lease: i64) -> Result<(), ApiError> {
        match self.identity {
            Some(identity) if lease != 0 && self.checked_leases.insert(lease) => {
                authorize_lease_write(&self.state.auth.permissions(identity)?, &self.state.lessor, lease)
            }
            _ => Ok(()),
        }
    }
}

impl ReplicatedState {
    /// Returns the size of all copies of a txn at the current revision. Fails only if they exceed the constant limits:
    /// apply reports all other refusals, after it has evaluated the conditions.
    pub(crate) fn measure_copies(&self, txn: &TxnRequest) -> Result<CopySize, ApiError> {
        let (revision, mut size) = (self.store.revision(), CopySize::default());
        let mut measure = || {
            check_sizes(&self.store, revision, txn)?;
            for copy in txn.copies() {
                size.read_keys += Comparison { state: self, revision, copy }.visit(&mut |change| {
                    size = size + change.size();
                    Ok(())
                })?;
            }
            Ok(())
        };
        match measure() {
            Err(Failure::Refused(error @ ApiError::CopyTooLarge { .. })) => Err(error),
            Ok(()) | Err(_) => Ok(size),
        }
    }

    /// Returns the names and sizes of the keys that the copies of a txn may put, without reading a value.
    pub(crate) fn copied_keys(&self, txn: &TxnRequest) -> Vec<(Bytes, u64)> {
        let mut keys = Vec::new();
        for copy in txn.copies() {
            // Apply refuses a revision that cannot be read.
            let _ = self.store.visit_sizes(&KeyRange::of_name(&copy.source), copy.revision, &mut |key, bytes| {
                let name = &key[copy.source.len()..];
                if !copy.is_excepted(name) {
                    let value_bytes = bytes.saturating_sub(key.len() as u64);
                    let key = Bytes::from([&copy.destination, name].concat());
                    let bytes = key.len() as u64 + value_bytes;
                    keys.push((key, bytes));
                }
            });
        }
        keys
    }
}
