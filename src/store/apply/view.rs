//! The keys that a txn reads: its own write transaction, or the store at one revision.

use std::ops::ControlFlow;

use bytes::Bytes;

use crate::{
    base::proto::etcdserverpb::{RangeRequest, range_request},
    store::{
        lease::Lessor,
        mvcc::{Filter, KeyRange, KeyValueRef, MvccError, RangeQuery, SortOrder, SortTarget, Store, WriteTxn},
    },
};

/// Number of pairs that a read outside of a write transaction fetches per step.
pub(super) const CHUNK_KEYS_MAX: usize = 1_000;

/// Source of the reads of a txn, and target of its writes.
pub(super) enum View<'s> {
    Write { txn: WriteTxn<'s>, lessor: &'s Lessor },
    Read { store: &'s Store, revision: i64 },
}

impl View<'_> {
    /// Returns the current revision, which includes the changes of the txn.
    pub(super) fn revision(&self) -> i64 {
        match self {
            View::Write { txn, .. } => txn.revision(),
            View::Read { revision, .. } => *revision,
        }
    }

    /// Visits the pairs of a query until `visit` breaks. Returns true if there are more pairs than the limit, and the
    /// number of keys in the range. Do not use these results after a break.
    pub(super) fn range(
        &self,
        query: &RangeQuery,
        visit: &mut dyn FnMut(KeyValueRef<'_>) -> ControlFlow<()>,
    ) -> Result<(bool, i64), MvccError> {
        match self {
            View::Write { txn, .. } => txn.range(query, visit),
            View::Read { store, revision } => {
                let revision = if query.revision > 0 { query.revision } else { *revision };
                let mut cursor = store.range(&RangeQuery { revision, ..query.clone() })?;
                let (mut flow, mut has_more) = (ControlFlow::Continue(()), true);
                while has_more && flow.is_continue() {
                    has_more = cursor.next_chunk_while(CHUNK_KEYS_MAX, &mut |kv| {
                        flow = visit(kv);
                        flow
                    })?;
                }
                Ok(cursor.more_and_count())
            }
        }
    }

    /// Visits a key if it exists. Unless `needs_record` is set, the value and the lease may be missing.
    pub(super) fn visit_key(
        &self,
        key: &Bytes,
        needs_record: bool,
        visit: &mut dyn FnMut(KeyValueRef<'_>),
    ) -> Result<(), MvccError> {
        let found = match self {
            View::Write { txn, .. } if !needs_record => {
                if let Some(meta) = txn.key_meta(key) {
                    visit(KeyValueRef {
                        key,
                        create_revision: meta.create_revision,
                        mod_revision: meta.mod_revision,
                        version: meta.version,
                        ..KeyValueRef::default()
                    });
                }
                return Ok(());
            }
            View::Write { txn, .. } => txn.get(key)?,
            View::Read { store, revision } => store.get(key, *revision)?,
        };
        found.iter().for_each(|kv| visit(kv.into()));
        Ok(())
    }
}

/// Converts a range request into a query for the store. Unknown sort options become the defaults, because `service` has
/// already refused them.
pub(crate) fn range_query(request: &RangeRequest) -> RangeQuery {
    // Written without `..`, so that a new field causes a compile error here.
    let RangeRequest {
        ref key,
        ref range_end,
        limit,
        revision,
        sort_order,
        sort_target,
        serializable: _,
        keys_only,
        count_only,
        min_mod_revision,
        max_mod_revision,
        min_create_revision,
        max_create_revision,
        r#continue: _,
    } = *request;
    RangeQuery {
        range: KeyRange::new(key.clone(), range_end.clone()),
        revision,
        limit,
        order: match range_request::SortOrder::try_from(sort_order) {
            Ok(range_request::SortOrder::Ascend) => SortOrder::Ascend,
            Ok(range_request::SortOrder::Descend) => SortOrder::Descend,
            Ok(range_request::SortOrder::None) | Err(_) => SortOrder::None,
        },
        target: match range_request::SortTarget::try_from(sort_target) {
            Ok(range_request::SortTarget::Version) => SortTarget::Version,
            Ok(range_request::SortTarget::Create) => SortTarget::CreateRevision,
            Ok(range_request::SortTarget::Mod) => SortTarget::ModRevision,
            Ok(range_request::SortTarget::Value) => SortTarget::Value,
            Ok(range_request::SortTarget::Key) | Err(_) => SortTarget::Key,
        },
        keys_only,
        count_only,
        filter: Filter { min_mod_revision, max_mod_revision, min_create_revision, max_create_revision },
        after: None,
        name_contains: Bytes::new(),
        known_count: None,
    }
}
