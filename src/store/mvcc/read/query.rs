//! Range queries, and how their results are filtered and sorted.

use bytes::Bytes;
use memchr::memmem;

use crate::store::mvcc::{KeyRange, index::KeyState};

/// Sort order of a result.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub(crate) enum SortOrder {
    /// Ascending by the sort target. Without a filter, the limit applies before sorting, as in etcd.
    #[default]
    None,
    /// Smallest first.
    Ascend,
    /// Greatest first.
    Descend,
}

/// Field by which a result is sorted. Equal elements are in ascending key order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub(crate) enum SortTarget {
    /// The key.
    #[default]
    Key,
    /// The version.
    Version,
    /// The revision that created the key.
    CreateRevision,
    /// The revision of the last change.
    ModRevision,
    /// The value.
    Value,
}

/// A filter by revision. A bound of 0 means no limit. A negative upper bound excludes all keys, as in etcd.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub(crate) struct Filter {
    /// Lowest accepted modification revision.
    pub(crate) min_mod_revision: i64,
    /// Highest accepted modification revision.
    pub(crate) max_mod_revision: i64,
    /// Lowest accepted create revision.
    pub(crate) min_create_revision: i64,
    /// Highest accepted create revision.
    pub(crate) max_create_revision: i64,
}

impl Filter {
    /// Returns true if the filter accepts every key.
    pub(crate) fn is_none(&self) -> bool {
        *self == Filter::default()
    }

    pub(in crate::store::mvcc) fn admits(&self, mod_revision: i64, create_revision: i64) -> bool {
        let within = |number, min, max| number >= min && (max == 0 || number <= max);
        within(mod_revision, self.min_mod_revision, self.max_mod_revision)
            && within(create_revision, self.min_create_revision, self.max_create_revision)
    }
}

/// A range query.
#[derive(Clone, Debug)]
pub(crate) struct RangeQuery {
    /// Keys to read.
    pub(crate) range: KeyRange,
    /// Revision to read at; 0 or less for the current one.
    pub(crate) revision: i64,
    /// Maximum number of pairs to return; 0 or less for no limit.
    pub(crate) limit: i64,
    /// Sort order of the result.
    pub(crate) order: SortOrder,
    /// Field by which the result is sorted.
    pub(crate) target: SortTarget,
    /// True if values are left out.
    pub(crate) keys_only: bool,
    /// True if only the count is returned.
    pub(crate) count_only: bool,
    /// Filter by revision.
    pub(crate) filter: Filter,
    /// Text that the returned keys contain; empty for all keys.
    pub(crate) name_contains: Bytes,
    /// Last key of the previous page, when reading pages in key order.
    pub(crate) after: Option<Bytes>,
    /// Number of keys in the whole range, if already known.
    pub(crate) known_count: Option<i64>,
}

impl RangeQuery {
    /// Returns a query for all pairs in the range at the current revision, in key order.
    pub(crate) fn all(range: KeyRange) -> RangeQuery {
        RangeQuery {
            range,
            revision: 0,
            limit: 0,
            order: SortOrder::None,
            target: SortTarget::Key,
            keys_only: false,
            count_only: false,
            filter: Filter::default(),
            name_contains: Bytes::new(),
            after: None,
            known_count: None,
        }
    }

    /// Returns true if the filters accept a key.
    pub(in crate::store::mvcc) fn admits(&self, key: &[u8], state: &KeyState) -> bool {
        let text = &self.name_contains[..];
        self.filter.admits(state.revision().main, state.created)
            // The search would read the whole text, however short the key is.
            && (text.is_empty() || (text.len() <= key.len() && memmem::find(key, text).is_some()))
    }

    /// Returns true if the result is in key order. Pairs can then be returned while the index is read, without
    /// collecting them first.
    pub(in crate::store::mvcc) fn is_in_key_order(&self) -> bool {
        self.target == SortTarget::Key
    }

    /// Returns the maximum number of keys that a read returns or sorts, or `None` if this number depends on the range.
    pub(in crate::store::mvcc) fn returned_keys_max(&self) -> Option<u64> {
        if self.count_only {
            return Some(0);
        }
        let is_cut_early = self.is_in_key_order() && self.filter.is_none() && self.name_contains.is_empty();
        self.limit().filter(|_| is_cut_early).map(|limit| limit as u64)
    }

    /// Returns the limit, or `None` if there is none.
    pub(in crate::store::mvcc) fn limit(&self) -> Option<usize> {
        (self.limit > 0).then(|| usize::try_from(self.limit).unwrap_or(usize::MAX))
    }
}
