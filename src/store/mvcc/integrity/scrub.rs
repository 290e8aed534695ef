//! Checks of the file of an open store.

use std::{ops::ControlFlow, sync::Arc};

use bytes::Bytes;

use super::{
    faults::{DamageExtent, DamagedKeys, Faults},
    verify::Verifier,
};
use crate::store::mvcc::{KeyRange, MvccError, Store, index::Direction};

/// Maximum number of damaged keys that are named.
const NAMED_KEYS_MAX: usize = 100;
/// Maximum number of keys that are copied from the index under one lock.
const SCRUB_LOCKED_KEYS_MAX: usize = 1_024;
/// Number of bytes that a search for damage verifies in one commit of the file.
const SEARCH_STEP_BYTES: u64 = 16 << 20;

/// A pass over the file. It first compares the disk with the memory, and then the records with their checksums.
#[derive(Debug)]
pub(crate) struct FileScrub {
    /// Offset of the next page to compare; `None` after the last one.
    offset: Option<u64>,
    verifier: Verifier,
}

impl FileScrub {
    pub(crate) fn new() -> FileScrub {
        FileScrub { offset: Some(0), verifier: Verifier::default() }
    }

    /// Reads about `bytes` further bytes. Returns their number, or `None` at the end of the pass. Keeps no pages between
    /// two steps.
    pub(crate) fn step(&mut self, store: &Store, bytes: u64) -> Result<Option<u64>, MvccError> {
        if let Some(offset) = self.offset {
            self.offset = store.shared().db()?.compare_with_disk(offset, bytes)?;
            return Ok(Some(self.offset.map_or(0, |next| next.saturating_sub(offset))));
        }
        if self.verifier.is_done() {
            return Ok(None);
        }
        self.verifier.step(&store.shared().read_file()?, bytes).map(Some)
    }
}

impl Store {
    /// Returns the known faults of the data.
    pub(crate) fn faults(&self) -> &Arc<Faults> {
        &self.shared().faults
    }

    /// Returns a description while the file is removed or replaced.
    pub(crate) fn file_absence(&self) -> Option<String> {
        self.shared().db().ok()?.absence()
    }

    /// Returns a description if the file was truncated or overwritten.
    pub(crate) fn file_loss(&self) -> Option<String> {
        self.shared().db().ok()?.loss()
    }

    /// Reads the current value of every key, and returns the keys for which that fails. Stops early, with `None`, when
    /// `is_canceled` returns true.
    pub(crate) fn find_damaged_keys(&self, is_canceled: &dyn Fn() -> bool) -> Option<DamagedKeys> {
        let (all, mut damaged, mut after) = (KeyRange::From(Bytes::new()), DamagedKeys::default(), None::<Box<[u8]>>);
        while !is_canceled() {
            let (mut keys, revisions) = (Vec::new(), self.shared().revisions.read());
            let mut collect = |key: &[u8], _| {
                keys.push(Bytes::copy_from_slice(key));
                ControlFlow::Continue(())
            };
            let (index, current) = (&revisions.index, revisions.current);
            after =
                index.scan(&all, Direction::Ascending, after.as_deref(), current, SCRUB_LOCKED_KEYS_MAX, &mut collect);
            drop(revisions);
            // The empty key stands for a revision bump.
            keys.retain(|key| !key.is_empty() && self.get(key, 0).is_err_and(|error| error.is_damage()));
            damaged.total += keys.len() as u64;
            damaged.first.extend(keys.into_iter().take(NAMED_KEYS_MAX - damaged.first.len()));
            if after.is_none() {
                return Some(DamagedKeys { extent: self.damage_extent(is_canceled)?, ..damaged });
            }
        }
        None
    }

    fn damage_extent(&self, is_canceled: &dyn Fn() -> bool) -> Option<DamageExtent> {
        let (mut verifier, mut extent) = (Verifier::default(), DamageExtent::Copies);
        while !verifier.is_done() {
            let tx = self.shared().read_file().ok().filter(|_| !is_canceled())?;
            match verifier.find_damage(&tx, SEARCH_STEP_BYTES) {
                Ok((_, damaged)) if damaged.is_empty() => {}
                Ok(_) => extent = DamageExtent::Values,
                Err(_) => return Some(DamageExtent::Structure),
            }
        }
        Some(extent)
    }
}
