//! Lookups in the steps of `revgate/steps.proto`, and sums of the sizes of copies.

use std::{iter::Sum, ops::Add};

use bytes::Bytes;

use super::{
    etcdserverpb::{Compare, TxnRequest, compare::TargetUnion, request_op},
    revgatepb::{CopyRequest, CopySize, command::Request},
};

impl TxnRequest {
    /// Returns the copies and moves. Only the branch `success` of the outermost txn can have any.
    pub(crate) fn copies(&self) -> impl Iterator<Item = &CopyRequest> {
        self.success.iter().filter_map(|step| match &step.request {
            Some(request_op::Request::RequestCopy(copy)) => Some(&**copy),
            _ => None,
        })
    }

    pub(crate) fn copies_mut(&mut self) -> impl Iterator<Item = &mut CopyRequest> {
        self.success.iter_mut().filter_map(|step| match &mut step.request {
            Some(request_op::Request::RequestCopy(copy)) => Some(&mut **copy),
            _ => None,
        })
    }

    /// Returns true if the outermost txn has a step or a condition that etcd lacks.
    pub(crate) fn exceeds_etcd(&self) -> bool {
        use request_op::Request::{RequestChangedKeys, RequestCopy};
        let mut steps = self.success.iter().chain(&self.failure);
        self.compare.iter().any(Compare::is_unchanged_since)
            || steps.any(|step| matches!(step.request, Some(RequestCopy(_) | RequestChangedKeys(_))))
    }

    /// Returns an upper bound for the changes of all copies.
    pub(crate) fn copy_allowance(&self) -> CopySize {
        self.copies().filter_map(|copy| copy.allowance).sum()
    }
}

impl Request {
    /// Like [`TxnRequest::copy_allowance`], for any command.
    pub(crate) fn copy_allowance(&self) -> CopySize {
        if let Request::Txn(txn) = self { txn.copy_allowance() } else { CopySize::default() }
    }
}

impl Compare {
    pub(crate) fn is_unchanged_since(&self) -> bool {
        matches!(self.target_union, Some(TargetUnion::UnchangedSince(_)))
    }
}

impl CopyRequest {
    /// Returns true if the step leaves a key alone. `name` is relative to the folder.
    pub(crate) fn is_excepted(&self, name: &[u8]) -> bool {
        let up_to_name = &self.except[..self.except.partition_point(|excepted| excepted[..] <= *name)];
        up_to_name.last().is_some_and(|excepted| covers(excepted, name))
    }

    /// Sets `except` in the form that [`CopyRequest::is_excepted`] needs.
    pub(crate) fn set_except(&mut self, mut names: Vec<Bytes>) {
        names.sort_unstable();
        names.dedup_by(|name, earlier| covers(earlier, name));
        self.except = names;
    }
}

/// Returns true if a key or a folder contains a name.
fn covers(outer: &[u8], name: &[u8]) -> bool {
    if outer.ends_with(b"/") { name.starts_with(outer) } else { name == outer }
}

impl CopySize {
    pub(crate) fn of_put(name_bytes: usize, value_bytes: usize) -> CopySize {
        let (put_name_bytes, put_value_bytes) = (name_bytes as u64, value_bytes as u64);
        let largest_put_bytes = put_name_bytes + put_value_bytes;
        CopySize { put_keys: 1, put_name_bytes, put_value_bytes, largest_put_bytes, ..CopySize::default() }
    }

    pub(crate) fn of_delete(name_bytes: usize) -> CopySize {
        CopySize { deleted_keys: 1, deleted_name_bytes: name_bytes as u64, ..CopySize::default() }
    }

    pub(crate) fn put_bytes(&self) -> u64 {
        self.put_name_bytes + self.put_value_bytes
    }

    /// Returns the number of puts and deletes.
    pub(crate) fn changed_keys(&self) -> u64 {
        self.put_keys + self.deleted_keys
    }

    /// Returns true if the changes stay within an allowance.
    pub(crate) fn is_within(&self, allowance: &CopySize) -> bool {
        self.put_keys <= allowance.put_keys
            && self.put_bytes() <= allowance.put_bytes()
            && self.deleted_keys <= allowance.deleted_keys
            && self.deleted_name_bytes <= allowance.deleted_name_bytes
    }
}

impl Add for CopySize {
    type Output = CopySize;

    fn add(self, other: CopySize) -> CopySize {
        CopySize {
            read_keys: self.read_keys + other.read_keys,
            put_keys: self.put_keys + other.put_keys,
            put_name_bytes: self.put_name_bytes + other.put_name_bytes,
            put_value_bytes: self.put_value_bytes + other.put_value_bytes,
            largest_put_bytes: self.largest_put_bytes.max(other.largest_put_bytes),
            deleted_keys: self.deleted_keys + other.deleted_keys,
            deleted_name_bytes: self.deleted_name_bytes + other.deleted_name_bytes,
        }
    }
}

impl Sum for CopySize {
    fn sum<I: Iterator<Item = CopySize>>(sizes: I) -> CopySize {
        sizes.fold(CopySize::default(), Add::add)
    }
}
