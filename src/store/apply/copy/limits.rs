//! The constant limits on the keys that the copies of a txn read.

use crate::{
    base::{
        error::ApiError,
        memory::{COPY_BYTES_MAX, COPY_KEYS_MAX},
        proto::{etcdserverpb::TxnRequest, revgatepb::CopyRequest},
    },
    store::{
        apply::Failure,
        mvcc::{KeyRange, MvccError, Store},
    },
};

/// A number of keys, and the size of their names and values.
#[derive(Clone, Copy, Default)]
struct Size {
    keys: u64,
    bytes: u64,
}

/// Fails if all sources together, or all destinations, are too large at a revision. No step may have been executed.
pub(super) fn check_sizes(store: &Store, revision: i64, txn: &TxnRequest) -> Result<(), Failure> {
    let (mut sources, mut destinations) = (Size::default(), Size::default());
    for copy in txn.copies() {
        sources.add(source_size(store, revision, copy)?);
        destinations.add(current_size(store, &copy.destination));
    }
    let is_too_large = |size: &Size| size.keys > COPY_KEYS_MAX || size.bytes > COPY_BYTES_MAX;
    match [sources, destinations].into_iter().find(is_too_large) {
        Some(Size { keys, bytes }) => Err(ApiError::CopyTooLarge { keys, bytes }.into()),
        None => Ok(()),
    }
}

/// Returns the size of a source, with the names of its copies if these are longer.
fn source_size(store: &Store, revision: i64, copy: &CopyRequest) -> Result<Size, MvccError> {
    let mut size = Size::default();
    if [0, revision].contains(&copy.revision) {
        size = current_size(store, &copy.source);
    } else {
        let count = &mut |_: &[u8], bytes| size.add(Size { keys: 1, bytes });
        store.visit_sizes(&KeyRange::of_name(&copy.source), copy.revision, count)?;
    }
    let added_name_bytes = copy.destination.len().saturating_sub(copy.source.len()) as u64;
    Ok(Size { bytes: size.bytes + size.keys * added_name_bytes, ..size })
}

fn current_size(store: &Store, name: &bytes::Bytes) -> Size {
    let usage = store.usage_of(&KeyRange::of_name(name));
    Size { keys: usage.keys, bytes: usage.bytes }
}

impl Size {
    fn add(&mut self, other: Size) {
        self.keys += other.keys;
        self.bytes = self.bytes.saturating_add(other.bytes);
    }
}
