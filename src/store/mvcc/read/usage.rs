//! Calls of the store that return sizes, and the writes of the recent past.

use super::usage_view::UsageView;
use crate::store::{mvcc::Store, usage::Activity};

impl Store {
    /// Reads sizes at the current revision. Returns `None` while a write transaction has changes in the index, because
    /// it may still be refused.
    pub(crate) fn read_usage<T>(&self, read: impl FnOnce(UsageView<'_>) -> T) -> Option<T> {
        let revisions = self.shared().revisions.read();
        let view = UsageView { index: &revisions.index, revision: revisions.current };
        (view.index.newest() <= view.revision).then(|| read(view))
    }

    /// Returns the size of the name and the value of a key; `None` if the key does not exist.
    pub(crate) fn key_bytes(&self, key: &[u8]) -> Option<u64> {
        let revisions = self.shared().revisions.read();
        UsageView { index: &revisions.index, revision: revisions.current }.key_bytes(key)
    }

    /// Returns the writes since the last call of [`Store::take_activity`].
    pub(crate) fn activity(&self) -> Activity {
        self.shared().activity.lock().clone()
    }

    /// Returns the writes since the last call.
    pub(crate) fn take_activity(&self) -> Activity {
        std::mem::take(&mut *self.shared().activity.lock())
    }
}
