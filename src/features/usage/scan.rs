//! Reads the sizes of many scopes in short steps, so that neither writes nor other requests wait.

use std::time::Duration;

use bytes::Bytes;
use tokio::{task::yield_now, time::sleep};

use crate::{
    base::sort,
    store::{
        apply::ReplicatedState,
        mvcc::{ScopeOf, Store, UsageView},
        usage::{PREFIX_BYTES_MAX, Quota, Scope, Usage},
    },
};

/// Maximum number of scopes in one scan.
pub(super) const SCOPES_MAX: usize = 100_000;
/// Number of children that one list of quotas compares in all. Each further quota gets only a few.
pub(super) const COMPARED_CHILDREN_MAX: usize = 1_000_000;
/// Number of scopes that are read under one lock.
const STEP_SCOPES: usize = 250;
/// Pause while a write transaction is in progress.
const RETRY_PAUSE: Duration = Duration::from_millis(1);

/// The usage of a folder.
#[derive(Clone, Debug, Default)]
pub(crate) struct FolderUsage {
    pub(crate) revision: i64,
    pub(crate) total: Usage,
    /// The largest children first.
    pub(crate) children: Vec<(Bytes, Usage)>,
    /// Sum of all other children.
    pub(crate) other: Usage,
    /// False if the folder has too many children to compare all.
    pub(crate) is_complete: bool,
}

/// The result of [`scopes`].
pub(super) struct Scanned {
    /// Revision and usage at the first step.
    pub(super) revision: i64,
    pub(super) total: Usage,
    /// Usage of the scopes that were not visited; `None` if all were.
    pub(super) rest: Option<Usage>,
    pub(super) visited: usize,
}

/// The largest of many scopes, in bounded memory.
pub(super) struct Largest {
    limit: usize,
    kept: Vec<(Bytes, Usage)>,
    other: Usage,
}

impl Largest {
    pub(super) fn new(limit: usize) -> Largest {
        Largest { limit, kept: Vec::new(), other: Usage::default() }
    }

    pub(super) fn add(&mut self, name: &[u8], usage: Usage) {
        if name.len() > PREFIX_BYTES_MAX {
            self.other += usage;
        } else if usage != Usage::default() {
            self.kept.push((Bytes::copy_from_slice(name), usage));
        }
        if self.kept.len() >= 2 * self.limit {
            self.drop_smaller();
        }
    }

    /// Adds a scope that is not listed.
    pub(super) fn add_other(&mut self, usage: Usage) {
        self.other += usage;
    }

    /// Returns the largest scopes in order, and the sum of the others.
    pub(super) fn finish(mut self) -> (Vec<(Bytes, Usage)>, Usage) {
        self.drop_smaller();
        (self.kept, self.other)
    }

    fn drop_smaller(&mut self) {
        sort::by(&mut self.kept, |(a, of_a), (b, of_b)| (of_b.stored_bytes(), a).cmp(&(of_a.stored_bytes(), b)));
        self.kept.drain(self.limit.min(self.kept.len())..).for_each(|(_, usage)| self.other += usage);
    }
}

/// Returns the usage of a folder, with its `limit` largest children.
pub(super) async fn folder(store: &Store, prefix: &[u8], limit: usize) -> FolderUsage {
    let mut largest = Largest::new(limit);
    let child = for_any_key(|key| Scope::child(prefix.len(), key));
    let Scanned { revision, total, rest, .. } =
        scopes(store, (prefix, &child), SCOPES_MAX, |scope, usage| largest.add(scope.name(), usage)).await;
    let (children, mut other) = largest.finish();
    other += rest.unwrap_or_default();
    FolderUsage { revision, total, children, other, is_complete: rest.is_none() }
}

/// Returns the scope of a quota that is closest to a limit. Takes the number of compared children from `budget`, but
/// always makes one step. Also returns true if all children were compared.
pub(super) async fn fullest(
    state: &ReplicatedState,
    (prefix, quota): (&Bytes, &Quota),
    budget: &mut usize,
) -> (Option<(Bytes, Usage)>, bool) {
    if !quota.each_child {
        *budget = budget.saturating_sub(1);
        return (Some((prefix.clone(), usage_of(&state.store, prefix).await)), true);
    }
    let rank = |usage: Usage| (quota.used_ratio(usage), usage.bytes);
    let mut fullest: Option<(Bytes, Usage)> = None;
    let compare = |scope: Scope<'_>, usage: Usage| {
        let is_fuller = usage.keys > 0 && fullest.as_ref().is_none_or(|(_, other)| rank(usage) > rank(*other));
        if is_fuller && !state.members.quotas.is_overridden(scope) {
            fullest = Some((Bytes::copy_from_slice(&scope.name()[..scope.name().len().min(PREFIX_BYTES_MAX)]), usage));
        }
    };
    let child = for_any_key(|key| Scope::resource(prefix.len(), key));
    let scanned = scopes(&state.store, (prefix, &child), *budget, compare).await;
    *budget = budget.saturating_sub(scanned.visited);
    (fullest, scanned.rest.is_none())
}

pub(super) async fn usage_of(store: &Store, prefix: &[u8]) -> Usage {
    read(store, |view| view.of(Scope::Prefix(prefix))).await
}

/// Visits the scopes in the keys with a prefix, in the order of their names. Stops after about `scopes_max` of them.
pub(super) async fn scopes(
    store: &Store,
    (prefix, scope_of): (&[u8], ScopeOf<'_>),
    scopes_max: usize,
    mut visit: impl FnMut(Scope<'_>, Usage),
) -> Scanned {
    let (mut start, mut next, mut visited) = (None, Some(prefix.to_vec()), 0);
    let mut rest = None;
    while let Some(first) = next.take() {
        read(store, |view| {
            start.get_or_insert_with(|| (view.revision, view.of(Scope::Prefix(prefix))));
            next = view.visit_scopes((prefix, &first), scope_of, STEP_SCOPES, &mut |scope, usage| {
                visited += 1;
                visit(scope, usage);
            });
            rest = next.take_if(|_| visited >= scopes_max).map(|first| view.starting_at(prefix, &first));
        })
        .await;
    }
    let (revision, total) = start.unwrap_or_default();
    Scanned { revision, total, rest, visited }
}

/// Runs one step between two write transactions, and then lets other tasks run.
async fn read<T>(store: &Store, mut step: impl FnMut(UsageView<'_>) -> T) -> T {
    loop {
        if let Some(result) = store.read_usage(&mut step) {
            yield_now().await;
            return result;
        }
        sleep(RETRY_PAUSE).await;
    }
}

/// Tells the compiler that a closure returns a scope that borrows from its argument.
pub(super) fn for_any_key<F: Fn(&[u8]) -> Scope<'_>>(scope_of: F) -> F {
    scope_of
}
