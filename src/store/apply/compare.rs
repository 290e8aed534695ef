//! Chooses the branches of a txn by its compares.

use std::{cmp::Ordering, ops::ControlFlow};

use super::view::View;
use crate::{
    base::proto::etcdserverpb::{
        Compare, RequestOp, TxnRequest,
        compare::{CompareResult, CompareTarget, TargetUnion},
        request_op::Request,
    },
    store::mvcc::{KeyRange, KeyValueRef, MvccError, RangeQuery, Store},
};

/// Branches that a txn and its nested txns take. They are chosen before any operation executes.
#[derive(Debug, Default)]
pub(super) struct Path<'t> {
    /// True for each txn whose compares succeeded: the outermost txn first, then the nested txns in execution order.
    pub(super) succeeded: Vec<bool>,
    /// Operations on the chosen branches in execution order, without nested txns.
    pub(super) operations: Vec<&'t Request>,
}

impl<'t> Path<'t> {
    /// Chooses all branches. The compares see the state before the txn. With `needs_one_compare`, one compare of
    /// the outermost txn suffices.
    pub(super) fn choose(
        store: &Store,
        view: &View<'_>,
        txn: &'t TxnRequest,
        needs_one_compare: bool,
    ) -> Result<Path<'t>, MvccError> {
        let mut path = Path::default();
        path.descend(store, view, txn, needs_one_compare)?;
        Ok(path)
    }

    fn descend(
        &mut self,
        store: &Store,
        view: &View<'_>,
        txn: &'t TxnRequest,
        needs_one_compare: bool,
    ) -> Result<(), MvccError> {
        let mut succeeded = true;
        for compare in &txn.compare {
            succeeded = holds_for_keys(store, view, compare)?;
            let is_decided = succeeded == needs_one_compare;
            if is_decided {
                break;
            }
        }
        self.succeeded.push(succeeded);
        for op in branch(txn, succeeded) {
            match &op.request {
                Some(Request::RequestTxn(nested)) => self.descend(store, view, nested, false)?,
                operation => self.operations.extend(operation),
            }
        }
        Ok(())
    }
}

/// Returns the operations of the branch that is taken.
pub(super) fn branch(txn: &TxnRequest, succeeded: bool) -> &[RequestOp] {
    if succeeded { &txn.success } else { &txn.failure }
}

/// Returns true if all keys in the range satisfy the compare. An empty range counts as one missing key.
fn holds_for_keys(store: &Store, view: &View<'_>, compare: &Compare) -> Result<bool, MvccError> {
    if let Some(TargetUnion::UnchangedSince(since)) = compare.target_union {
        let range = KeyRange::new(compare.key.clone(), compare.range_end.clone());
        return Ok(store.changed_keys(&range, (since.revision, view.revision()), 1)?.is_empty());
    }
    let mut found = false;
    let mut all = true;
    let mut visit = |kv: KeyValueRef<'_>| {
        found = true;
        all = holds(compare, &kv);
        if all { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    };
    if compare.range_end.is_empty() {
        // The index lacks values and leases.
        let needs_record =
            matches!(CompareTarget::try_from(compare.target), Ok(CompareTarget::Value | CompareTarget::Lease));
        view.visit_key(&compare.key, needs_record, &mut |kv| _ = visit(kv))?;
    } else {
        let range = KeyRange::new(compare.key.clone(), compare.range_end.clone());
        view.range(&RangeQuery::all(range), &mut visit)?;
    }
    // The revisions, the version and the lease of a missing key are 0. Compares of its value fail.
    let holds_for_missing = || compare.target != CompareTarget::Value as i32 && holds(compare, &KeyValueRef::default());
    Ok(if found { all } else { holds_for_missing() })
}

/// Evaluates a compare for one key. An operand that is not set, or that belongs to another target, counts as 0 or
/// empty.
fn holds(compare: &Compare, kv: &KeyValueRef<'_>) -> bool {
    let ordering = match (CompareTarget::try_from(compare.target), &compare.target_union) {
        (Ok(CompareTarget::Version), Some(TargetUnion::Version(operand))) => kv.version.cmp(operand),
        (Ok(CompareTarget::Version), _) => kv.version.cmp(&0),
        (Ok(CompareTarget::Create), Some(TargetUnion::CreateRevision(operand))) => kv.create_revision.cmp(operand),
        (Ok(CompareTarget::Create), _) => kv.create_revision.cmp(&0),
        (Ok(CompareTarget::Mod), Some(TargetUnion::ModRevision(operand))) => kv.mod_revision.cmp(operand),
        (Ok(CompareTarget::Mod), _) => kv.mod_revision.cmp(&0),
        (Ok(CompareTarget::Value), Some(TargetUnion::Value(operand))) => kv.value.cmp(operand.as_ref()),
        (Ok(CompareTarget::Value), _) => kv.value.cmp(&[]),
        (Ok(CompareTarget::Lease), Some(TargetUnion::Lease(operand))) => kv.lease.cmp(operand),
        (Ok(CompareTarget::Lease), _) => kv.lease.cmp(&0),
        // An unknown target compares as equal.
        (Err(_), _) => Ordering::Equal,
    };
    match CompareResult::try_from(compare.result) {
        Ok(CompareResult::Equal) => ordering.is_eq(),
        Ok(CompareResult::NotEqual) => ordering.is_ne(),
        Ok(CompareResult::Greater) => ordering.is_gt(),
        Ok(CompareResult::Less) => ordering.is_lt(),
        // An unknown operator always succeeds.
        Err(_) => true,
    }
}
