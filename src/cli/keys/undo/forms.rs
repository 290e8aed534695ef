//! The transactions that can write a plan in one revision. They have the same effect, but different limits.

use bytes::Bytes;
use serde_json::Value;

use super::{
    batches,
    comparison::{Size, Source},
    plan::{Leases, Plan},
    step::{Action, Step},
};
use crate::{
    base::{
        memory::{COPY_BYTES_MAX, COPY_KEYS_MAX},
        proto::etcdserverpb::{Compare, TxnRequest, compare::CompareResult},
    },
    cli::{
        client::steps::{self, KV_STEPS_MAX, V3_STEPS_MAX},
        keys::target::Target,
    },
};

/// Largest folder that one step can copy or replace. A member with little memory has a lower limit.
pub(super) const FOLDER_MAX: Size = Size { keys: COPY_KEYS_MAX, bytes: COPY_BYTES_MAX };
/// A copy reads its whole folder. If a plan changes less than one key in this many, it names these keys instead.
const SPARSE_RATIO: u64 = 100;

/// The steps of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Form {
    /// One copy or move for each folder.
    Folders,
    /// One copy or delete for each key. The request has no values.
    Copies,
    /// One put or delete for each key. The request needs no old revision.
    Values,
    /// Like `Values`, in etcd's API.
    V3,
}

/// The subject of the conditions of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Scope {
    /// All keys of the folders.
    Folders,
    /// Only the written keys. A condition cannot name the whole store on `/kv`, or cover a very large folder on `/v3`.
    Keys,
}

/// The transactions in the order in which they are tried.
pub(super) const CANDIDATES: [(Form, Scope); 7] = [
    (Form::Folders, Scope::Folders),
    (Form::Copies, Scope::Folders),
    (Form::Values, Scope::Folders),
    (Form::Copies, Scope::Keys),
    (Form::Values, Scope::Keys),
    (Form::V3, Scope::Folders),
    (Form::V3, Scope::Keys),
];

#[derive(Debug)]
pub(super) enum Transaction {
    Kv(Bytes),
    V3(TxnRequest),
}

/// The plans of one command.
#[derive(Debug)]
pub(super) struct Work<'a> {
    /// At least one plan. All are based on the same revision.
    pub(super) plans: Vec<Plan<'a>>,
    /// The names that must not change after that revision.
    pub(super) guarded: Vec<&'a Target>,
    /// True if the first plan is a copy, and the second one deletes its source.
    pub(super) is_move: bool,
}

impl Work<'_> {
    pub(super) fn revision(&self) -> i64 {
        self.plans[0].revision
    }

    /// Returns the number of writes, and the size of their keys and values.
    pub(super) fn size(&self) -> Size {
        let (keys, bytes) = (self.plans.iter().map(Plan::writes), self.plans.iter().map(|plan| plan.bytes));
        Size { keys: keys.sum(), bytes: bytes.sum() }
    }

    pub(super) fn largest(&self) -> Option<&Step> {
        self.plans.iter().filter_map(|plan| plan.largest.as_ref()).max_by_key(|step| step.bytes())
    }

    /// Returns a transaction, or `None` if its form cannot express the plans. A trial has a condition that never holds.
    pub(super) fn transaction(&mut self, form: Form, scope: Scope, is_trial: bool) -> Option<Transaction> {
        if matches!(form, Form::Values | Form::V3) && self.size().bytes > FOLDER_MAX.bytes {
            return None;
        }
        match form {
            Form::V3 => self.for_v3(scope, is_trial).map(Transaction::V3),
            _ => self.for_kv(form, scope, is_trial).map(Transaction::Kv),
        }
    }

    fn for_kv(&mut self, form: Form, scope: Scope, is_trial: bool) -> Option<Bytes> {
        let (mut conditions, mut writes, mut has_folder) = (Vec::new(), Vec::new(), false);
        if self.guarded.iter().any(|target| target.name().is_empty()) != (scope == Scope::Keys) {
            return None;
        }
        if scope == Scope::Folders {
            conditions.extend(self.guarded.iter().map(|target| steps::is_unchanged(target.name(), self.revision())));
        }
        if form == Form::Folders && self.is_move {
            let (plan, sides) = (&self.plans[0], self.plans[0].goal().sides);
            has_folder = fits_one_step(plan);
            writes.push(steps::rename(sides.origin.name(), sides.target.name()));
        } else {
            for plan in self.plans.iter_mut().filter(|plan| plan.writes() > 0) {
                match folder_step(plan).filter(|_| form == Form::Folders) {
                    Some(step) => {
                        has_folder = true;
                        writes.push(step);
                    }
                    None => add_key_steps(plan, form, &mut writes, (scope == Scope::Keys).then_some(&mut conditions))?,
                }
            }
        }
        if form == Form::Folders && !has_folder {
            return None;
        }
        if is_trial {
            let key = &self.largest()?.key;
            let key = if key.ends_with(b"/") { [key, &b"\0"[..]].concat() } else { key.to_vec() };
            conditions.truncate(KV_STEPS_MAX - 1);
            conditions.push(steps::is_at(&key, i64::MAX));
        }
        Some(steps::transaction(&conditions, &writes))
    }

    fn for_v3(&mut self, scope: Scope, is_trial: bool) -> Option<TxnRequest> {
        if self.size().keys > V3_STEPS_MAX as u64 {
            return None;
        }
        let mut steps = Vec::new();
        for plan in &mut self.plans {
            let mut keep = |step: &Step| {
                steps.push(step.clone());
                Ok(())
            };
            plan.visit_copy(&mut keep).ok()?;
        }
        let mut request = batches::transaction(&steps);
        if scope == Scope::Folders {
            // A range finds every put. Only the condition of a key finds its delete, which matters most for an update.
            let no_put = |target: &&Target| {
                let (key, range_end) = target.range();
                Compare { range_end, ..batches::condition(&key, CompareResult::Less, self.revision() + 1) }
            };
            let existing = [Action::Update, Action::Delete]
                .into_iter()
                .flat_map(|action| steps.iter().filter(move |step| step.action == action))
                .map(|step| batches::condition(&step.key, CompareResult::Equal, step.revision));
            let count = V3_STEPS_MAX.max(self.guarded.len());
            request.compare = self.guarded.iter().map(no_put).chain(existing).take(count).collect();
        }
        if is_trial {
            *request.compare.first_mut()? = batches::condition(&steps.first()?.key, CompareResult::Less, 0);
        }
        Some(request)
    }
}

fn fits_one_step(plan: &Plan<'_>) -> bool {
    let fits = |size: &Size| size.keys <= FOLDER_MAX.keys && size.bytes <= FOLDER_MAX.bytes;
    plan.goal().sides.target.name().ends_with(b"/") && plan.sizes.iter().all(fits)
}

/// Returns the one step that writes the plan of a folder, if there is one.
fn folder_step(plan: &Plan<'_>) -> Option<Value> {
    let (goal, [source, current]) = (plan.goal(), plan.sizes);
    let (from, to) = (goal.sides.origin.name(), goal.sides.target.name());
    let Source::Revision(revision) = goal.sides.source else { return None };
    let is_sparse = plan.writes() * SPARSE_RATIO < current.keys && !plan.has_folder_name;
    if goal.sides.selection.is_some() || !fits_one_step(plan) || is_sparse {
        return None;
    }
    let untouched = plan.untouched.as_ref()?;
    if source.keys == 0 {
        return untouched.is_empty().then(|| steps::delete(to));
    }
    let names = untouched.iter().map(|key| str::from_utf8(&key[to.len()..]).ok().filter(|_| !key.ends_with(b"/")));
    let leases = match goal.leases {
        Leases::Drop => "drop",
        Leases::DropEnded => "drop_ended",
        Leases::Refuse | Leases::Keep | Leases::SkipEnded => "keep",
    };
    Some(steps::copy(from, to, revision, leases, &names.collect::<Option<Vec<_>>>()?))
}

/// Adds one step for each write of a plan, and one condition if there is a list for them.
fn add_key_steps(
    plan: &mut Plan<'_>,
    form: Form,
    writes: &mut Vec<Value>,
    mut conditions: Option<&mut Vec<Value>>,
) -> Option<()> {
    let sides = plan.goal().sides;
    let revision = match (form, sides.source) {
        (Form::Values, _) => None,
        (_, Source::Revision(revision)) => Some(revision),
        // The deletes of a move need no source.
        (_, Source::File([])) => None,
        _ => return None,
    };
    if plan.has_folder_name || writes.len() as u64 + plan.writes() > KV_STEPS_MAX as u64 {
        return None;
    }
    let mut add = |Step { action, key, value, lease, revision: current, .. }: &Step| {
        conditions.iter_mut().for_each(|conditions| conditions.push(steps::is_at(key, *current)));
        writes.push(match (action, revision) {
            (Action::Delete, _) => steps::delete(key),
            (_, None) => steps::put(key, value, *lease),
            (_, Some(revision)) => {
                let from = [sides.origin.name(), &key[sides.target.name().len()..]].concat();
                steps::copy(&from, key, revision, if *lease == 0 { "drop" } else { "keep" }, &[])
            }
        });
        Ok(())
    };
    plan.visit_copy(&mut add).ok()
}
