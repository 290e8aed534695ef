//! Sizes of prefixes, from the totals in the index.

use std::ops::{Bound, ControlFlow};

use crate::store::{
    mvcc::{
        index::{Index, key_cost},
        prefix_end,
    },
    usage::{Scope, Usage},
};

/// The index at one revision. It holds a lock that delays writes, so use it briefly.
#[derive(Clone, Copy, Debug)]
pub(crate) struct UsageView<'a> {
    pub(in crate::store::mvcc) index: &'a Index,
    pub(crate) revision: i64,
}

/// Returns the scope to which a key belongs.
pub(crate) type ScopeOf<'f> = &'f (dyn Fn(&[u8]) -> Scope<'_> + Sync);

impl UsageView<'_> {
    /// Returns the usage of a scope. Takes time proportional to the height of the index.
    pub(crate) fn of(&self, scope: Scope<'_>) -> Usage {
        match scope {
            Scope::Key(key) => self.index.usage((Bound::Included(key), Bound::Included(key))),
            Scope::Prefix(prefix) => self.starting_at(prefix, prefix),
        }
    }

    /// Returns the usage of the keys with a prefix, from the key `first` on.
    pub(crate) fn starting_at(&self, prefix: &[u8], first: &[u8]) -> Usage {
        self.index.usage((low_bound(first), prefix_end(prefix).as_deref().map_or(Bound::Unbounded, Bound::Excluded)))
    }

    /// Returns the size of the name and the value of a key; `None` if the key does not exist.
    pub(crate) fn key_bytes(&self, key: &[u8]) -> Option<u64> {
        self.index.get(key, self.revision).map(|state| state.bytes())
    }

    /// Visits up to `scopes_max` scopes in the keys with a prefix, from the key `first` on. Returns the key at which the
    /// next step begins, or `None` at the end. A long name counts as several scopes.
    pub(crate) fn visit_scopes(
        &self,
        (prefix, first): (&[u8], &[u8]),
        scope_of: ScopeOf<'_>,
        mut scopes_max: usize,
        visit: &mut dyn FnMut(Scope<'_>, Usage),
    ) -> Option<Vec<u8>> {
        let end = prefix_end(prefix);
        let high = end.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        let mut first = first.to_vec();
        loop {
            let (mut next, mut is_paused) = (None, false);
            self.index.visit_usage((low_bound(&first), high), &mut |key, usage| {
                if scopes_max == 0 {
                    (next, is_paused) = (Some(key.to_vec()), true);
                    return ControlFlow::Break(());
                }
                scopes_max = scopes_max.saturating_sub(key_cost(key));
                match scope_of(key) {
                    scope @ Scope::Key(_) => {
                        visit(scope, usage);
                        ControlFlow::Continue(())
                    }
                    scope @ Scope::Prefix(folder) => {
                        visit(scope, self.of(scope));
                        next = prefix_end(folder).map(Vec::from);
                        ControlFlow::Break(())
                    }
                }
            });
            if is_paused {
                return next;
            }
            first = next.filter(|next| next.starts_with(prefix))?;
        }
    }
}

/// Excludes the empty key, which marks a revision bump.
fn low_bound(first: &[u8]) -> Bound<&[u8]> {
    if first.is_empty() { Bound::Excluded(first) } else { Bound::Included(first) }
}
