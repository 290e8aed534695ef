//! Questions about a range at an earlier revision that the index answers without the file.

use std::ops::ControlFlow;

use bytes::Bytes;

use super::read_view::LOCKED_SCAN_KEYS_MAX;
use crate::{
    base::proto::mvccpb::KeyValue,
    store::mvcc::{
        KeyMeta, KeyRange, MvccError, Store,
        index::{Direction, KeyState},
    },
};

impl Store {
    /// Returns the first `keys_max` keys of a range that were put or deleted after the revision `since`, and not only
    /// after `until`. Each has its state at `until`, without a value. A deleted key has only its name.
    pub(crate) fn changed_keys(
        &self,
        range: &KeyRange,
        (since, until): (i64, i64),
        keys_max: usize,
    ) -> Result<Vec<KeyValue>, MvccError> {
        let (mut changed, mut after) = (Vec::new(), None::<Box<[u8]>>);
        loop {
            let revisions = self.shared().revisions.read();
            // A compaction removes the evidence of a delete. Revision 1 is the empty store.
            revisions.readable(since.max(1))?;
            let mut checked = 0;
            after = revisions.index.visit_changed(range, after.as_deref(), since, |key, states| {
                let last = states[..states.partition_point(|state| state.revision().main <= until)].last();
                if let Some(state) = last.filter(|state| state.revision().main > since) {
                    let KeyMeta { create_revision, mod_revision, version } = state.meta();
                    let mod_revision = if state.is_tombstone() { 0 } else { mod_revision };
                    let key = Bytes::copy_from_slice(key);
                    changed.push(KeyValue { key, create_revision, mod_revision, version, ..KeyValue::default() });
                }
                checked += 1;
                let is_done = changed.len() == keys_max || checked == LOCKED_SCAN_KEYS_MAX;
                if is_done { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
            });
            if after.is_none() || changed.len() == keys_max {
                return Ok(changed);
            }
        }
    }

    /// Visits the keys of a range at a revision, each with the size of its name and its value. `visit` runs under the
    /// lock of the index.
    pub(crate) fn visit_sizes(
        &self,
        range: &KeyRange,
        revision: i64,
        visit: &mut dyn FnMut(&[u8], u64),
    ) -> Result<(), MvccError> {
        let mut after = None::<Box<[u8]>>;
        loop {
            let revisions = self.shared().revisions.read();
            let at = revisions.readable(revision)?;
            let visit = &mut |key: &[u8], state: KeyState| {
                visit(key, state.bytes());
                ControlFlow::Continue(())
            };
            after =
                revisions.index.scan(range, Direction::Ascending, after.as_deref(), at, LOCKED_SCAN_KEYS_MAX, visit);
            if after.is_none() {
                return Ok(());
            }
        }
    }
}
