//! Sets quotas of prefixes, and checks commands against them.

use super::{
    Applied, ReplicatedState,
    compare::{Path, branch},
    header,
    view::View,
};
use crate::{
    base::{
        clock::SourcedTime,
        error::ApiError,
        proto::{
            etcdserverpb::{PutRequest, TxnRequest, request_op},
            revgatepb::{QuotaSetRequest, command::Request},
        },
    },
    store::{
        members::Feature,
        mvcc::{BucketWrite, UsageView, WriteTxn, buckets},
        usage::{Baseline, Effect, Quota, Quotas, Scope, Violation},
    },
};

/// Maximum number of children that a new quota measures. It affects outcomes, so a change needs a feature level.
const MEASURED_CHILDREN_MAX: usize = 50_000;

impl ReplicatedState {
    /// Returns the quotas if there are any in force.
    pub(crate) fn active_quotas(&self) -> Option<&Quotas> {
        let members = &*self.members;
        let is_active = members.quotas.is_active() && members.allows(Feature::Quotas);
        is_active.then_some(&members.quotas)
    }
}

pub(super) fn set(state: &ReplicatedState, request: &QuotaSetRequest) -> Result<Applied, ApiError> {
    let quota = request.limits.map(Quota::from);
    let baseline = state.store.write().read_usage(|view| measure(view, &request.prefix, quota));
    let (key, value) = state.members.quotas.set(&request.prefix, quota, baseline)?;
    state.store.stage(vec![BucketWrite { bucket: buckets::CLUSTER, key, value }]);
    Ok(Applied::AuthChanged(header(state.store.revision())))
}

/// Returns the baseline of a new quota.
fn measure(view: UsageView<'_>, prefix: &[u8], quota: Option<Quota>) -> Baseline {
    let mut unmeasured_bytes = view.of(Scope::Prefix(prefix)).bytes;
    let Some(Quota { each_child: true, bytes: Some(limit), .. }) = quota else {
        return Baseline::new(unmeasured_bytes);
    };
    let (mut baseline, mut left, mut next) = (Baseline::default(), MEASURED_CHILDREN_MAX, Some(prefix.to_vec()));
    while let Some(first) = next.filter(|_| left > 0) {
        next = view.visit_scopes(
            (prefix, &first),
            &|key| Scope::resource(prefix.len(), key),
            left,
            &mut |child, usage| {
                // Each member drops deleted keys from its index at its own pace, so these must not count.
                left -= usize::from(usage.keys > 0);
                unmeasured_bytes = unmeasured_bytes.saturating_sub(usage.bytes);
                if usage.bytes > limit {
                    baseline.add_oversized(child.name(), usage.bytes);
                }
            },
        );
    }
    baseline.add_unlisted(unmeasured_bytes);
    baseline
}

/// Checks the changes of a transaction that tracks their sizes. `time` is the time of its log entry.
pub(super) fn enforce(state: &ReplicatedState, txn: &WriteTxn<'_>, time: Option<SourcedTime>) -> Result<(), ApiError> {
    let Some(quotas) = state.active_quotas() else { return Ok(()) };
    // The time affects no outcome. It keeps old entries from using up the rates of a member that catches up.
    let at = || quotas.rate_clock.time_of(time, state.lessor.clock().monotonic());
    quotas.enforce(txn.effects(), |scope| txn.read_usage(|view| view.of(scope)), at)
}

/// Returns the effects of the puts in all branches of a command. They have a previous size only if a rate needs it.
pub(crate) fn possible_puts<'r>(state: &ReplicatedState, request: &'r Request) -> Vec<Effect<'r>> {
    fn collect<'r>(txn: &'r TxnRequest, add: &mut impl FnMut(&'r PutRequest)) {
        for operation in branch(txn, true).iter().chain(branch(txn, false)) {
            match &operation.request {
                Some(request_op::Request::RequestPut(put)) => add(put),
                Some(request_op::Request::RequestTxn(nested)) => collect(nested, add),
                _ => {}
            }
        }
    }
    let mut effects = Vec::new();
    let mut add = |put: &'r PutRequest| {
        let needs_size = put.ignore_value || Effect::may_renew(&put.key);
        effects.push(effect(put, needs_size.then(|| state.store.key_bytes(&put.key)).flatten()));
    };
    match request {
        Request::Put(put) => add(put),
        Request::Txn(txn) => collect(txn, &mut add),
        _ => {}
    }
    effects
}

/// Returns the violation for which apply would refuse a command now. Returns `None` if that is not certain.
pub(crate) fn predict_violation(state: &ReplicatedState, request: &Request) -> Option<Violation> {
    let (quotas, store) = (state.active_quotas()?, &state.store);
    let (revision, mut puts) = (store.revision(), Vec::new());
    match request {
        Request::Put(put) => puts.push(put),
        Request::Txn(txn) => {
            for operation in Path::choose(store, &View::Read { store, revision }, txn, false).ok()?.operations {
                match operation {
                    request_op::Request::RequestPut(put) => puts.push(put),
                    request_op::Request::RequestRange(_) => {}
                    _ => return None,
                }
            }
        }
        _ => return None,
    }
    store.read_usage(|view| {
        let effects = Vec::from_iter(puts.iter().map(|put| effect(put, view.key_bytes(&put.key))));
        (view.revision == revision).then(|| quotas.predict(&effects, |scope| view.of(scope)))?
    })?
}

fn effect(put: &PutRequest, before: Option<u64>) -> Effect<'_> {
    let after = if put.ignore_value { before } else { Some((put.key.len() + put.value.len()) as u64) };
    Effect { key: &put.key, before, after }
}
