//! Key ranges that roles may read and write.
//!
//! Each role has one set of merged intervals, shared by all its users. A request is permitted if the roles of the user
//! together cover its range.

use std::{cmp::Reverse, collections::BinaryHeap, sync::Arc};

use bytes::Bytes;

use crate::{
    base::{
        error::ApiError,
        proto::authpb::{Permission, permission::Type},
        sort,
    },
    store::mvcc::KeyRange,
};

/// Maximum number of intervals that are joined across roles to cover one request.
const JOINED_INTERVALS_MAX: usize = 10_000;

/// Sorted intervals that neither overlap nor touch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Intervals {
    merged: Vec<Interval>,
}

/// Keys from `start` up to `end`, which is excluded; without an end, all keys from `start` on. Never empty.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Interval {
    start: Bytes,
    end: Option<Bytes>,
}

impl Interval {
    /// Returns true if the interval contains every key from its start up to `end`.
    fn reaches(&self, end: Option<&Bytes>) -> bool {
        match (&self.end, end) {
            (None, _) => true,
            (Some(_), None) => false,
            (Some(have), Some(need)) => need <= have,
        }
    }
}

impl Intervals {
    fn new(mut intervals: Vec<Interval>) -> Intervals {
        sort::ascending(&mut intervals);
        let mut merged: Vec<Interval> = Vec::new();
        for interval in intervals {
            match merged.last_mut() {
                Some(last) if last.end.as_ref().is_none_or(|end| *end >= interval.start) => {
                    last.end = max_end(last.end.take(), interval.end);
                }
                _ => merged.push(interval),
            }
        }
        merged.shrink_to_fit();
        Intervals { merged }
    }

    /// Returns the intervals that end after `key`.
    fn after(&self, key: &[u8]) -> &[Interval] {
        let is_before = |interval: &Interval| interval.end.as_ref().is_some_and(|end| end.as_ref() <= key);
        &self.merged[self.merged.partition_point(is_before)..]
    }

    fn containing(&self, key: &[u8]) -> Option<&Interval> {
        self.after(key).first().filter(|interval| interval.start.as_ref() <= key)
    }
}

fn max_end(one: Option<Bytes>, other: Option<Bytes>) -> Option<Bytes> {
    Some(one?.max(other?))
}

/// Returns the interval of a permission. A single key is the interval up to its successor.
fn interval(permission: &Permission) -> Option<Interval> {
    match range_of(permission) {
        range if range.is_empty() => None,
        KeyRange::Single(key) => {
            let successor = [key.as_ref(), &[0]].concat();
            Some(Interval { start: key, end: Some(successor.into()) })
        }
        KeyRange::Bounded { start, end } => Some(Interval { start, end: Some(end) }),
        KeyRange::From(start) => Some(Interval { start, end: None }),
    }
}

pub(super) fn range_of(permission: &Permission) -> KeyRange {
    KeyRange::new(permission.key.clone(), permission.range_end.clone())
}

/// Merged permissions of one role.
#[derive(Debug, Default)]
pub(super) struct RolePermissions {
    read: Intervals,
    write: Intervals,
}

impl RolePermissions {
    pub(super) fn new(permissions: &[Permission]) -> RolePermissions {
        let (mut read, mut write) = (Vec::new(), Vec::new());
        for permission in permissions {
            let Some(interval) = interval(permission) else { continue };
            // A type outside the enum permits nothing.
            let Ok(kind) = Type::try_from(permission.perm_type) else { continue };
            if kind != Type::Write {
                read.push(interval.clone());
            }
            if kind != Type::Read {
                write.push(interval);
            }
        }
        RolePermissions { read: Intervals::new(read), write: Intervals::new(write) }
    }
}

/// A snapshot of a user's permissions on keys.
#[derive(Clone, Debug)]
pub(crate) struct KeyPermissions {
    /// Permissions of each role of the user. `None` permits everything.
    pub(super) roles: Option<Vec<Arc<RolePermissions>>>,
    /// Value of [`AuthStore::generation`](super::AuthStore::generation) at the time of the snapshot.
    pub(super) generation: u64,
}

/// Selects the intervals for reading or writing.
type Select = fn(&RolePermissions) -> &Intervals;

impl KeyPermissions {
    /// Returns true if both snapshots have the same versions of the same roles.
    pub(crate) fn has_roles_of(&self, other: &KeyPermissions) -> bool {
        let versions =
            |of: &KeyPermissions| of.roles.as_ref().map(|roles| Vec::from_iter(roles.iter().map(Arc::as_ptr)));
        versions(self) == versions(other)
    }

    /// Returns the first key of each range that a role may read. Returns none if everything is permitted.
    pub(crate) fn first_readable_keys(&self) -> impl Iterator<Item = &[u8]> {
        self.roles.iter().flatten().flat_map(|role| &role.read.merged).map(|interval| &*interval.start)
    }

    /// Returns true if everything is permitted.
    pub(crate) fn is_unlimited(&self) -> bool {
        self.roles.is_none()
    }

    /// Returns the generation counter of the permissions at the time of the snapshot.
    pub(crate) fn generation(&self) -> u64 {
        self.generation
    }

    /// Checks that every key of a range may be read.
    pub(crate) fn check_read(&self, range: &KeyRange) -> Result<(), ApiError> {
        self.check(|role| &role.read, range)
    }

    /// Checks that every key of a range may be written.
    pub(crate) fn check_write(&self, range: &KeyRange) -> Result<(), ApiError> {
        self.check(|role| &role.write, range)
    }

    /// Checks that every key of a set may be read. `first_from` returns the first key of the set that is equal to or
    /// greater than its argument. The check calls it once per permitted range, not once per key.
    pub(crate) fn check_read_all(&self, first_from: &dyn Fn(&[u8]) -> Option<Bytes>) -> Result<(), ApiError> {
        self.check_all(|role| &role.read, first_from)
    }

    /// Like [`check_read_all`](Self::check_read_all), but checks that every key may be written.
    pub(crate) fn check_write_all(&self, first_from: &dyn Fn(&[u8]) -> Option<Bytes>) -> Result<(), ApiError> {
        self.check_all(|role| &role.write, first_from)
    }

    /// Checks that the roles together permit every key of a range. An empty range is denied, as in etcd.
    fn check(&self, select: Select, range: &KeyRange) -> Result<(), ApiError> {
        let Some(roles) = &self.roles else { return Ok(()) };
        let containing = |key| roles.iter().filter_map(move |role| select(role).containing(key));
        let (start, end) = match range {
            _ if range.is_empty() => return Err(ApiError::PermissionDenied),
            KeyRange::Single(key) => return containing(key).next().map(drop).ok_or(ApiError::PermissionDenied),
            KeyRange::Bounded { start, end } => (start, Some(end)),
            KeyRange::From(start) => (start, None),
        };
        if containing(start).any(|interval| interval.reaches(end)) {
            return Ok(());
        }
        check_joined(roles.iter().map(|role| select(role)), start, end)
    }

    fn check_all(&self, select: Select, first_from: &dyn Fn(&[u8]) -> Option<Bytes>) -> Result<(), ApiError> {
        let Some(roles) = &self.roles else { return Ok(()) };
        let mut next = first_from(&[]);
        while let Some(key) = next {
            // The farthest end of the intervals that contain the key, among all roles.
            let ends =
                roles.iter().filter_map(|role| select(role).containing(&key)).map(|interval| interval.end.clone());
            next = ends.reduce(max_end).ok_or(ApiError::PermissionDenied)?.and_then(|end| first_from(&end));
        }
        Ok(())
    }
}

/// Checks a range against the intervals of all roles, in the order of their starts. Fails at the first gap.
fn check_joined<'a>(
    roles: impl Iterator<Item = &'a Intervals>,
    start: &Bytes,
    end: Option<&Bytes>,
) -> Result<(), ApiError> {
    // The role number breaks ties between equal intervals, so the remaining slices are never compared.
    let mut next = BinaryHeap::new();
    for (role, intervals) in roles.enumerate() {
        next.extend(intervals.after(start).split_first().map(|(first, rest)| Reverse((first, role, rest))));
    }
    let mut covered_to = start;
    for _ in 0..JOINED_INTERVALS_MAX {
        let Some(Reverse((interval, role, rest))) = next.pop() else { return Err(ApiError::PermissionDenied) };
        if interval.start > *covered_to {
            return Err(ApiError::PermissionDenied);
        }
        if interval.reaches(end) {
            return Ok(());
        }
        // An interval without an end covers every range, so the function has returned above.
        covered_to = interval.end.as_ref().map_or(covered_to, |end| end.max(covered_to));
        next.extend(rest.split_first().map(|(first, rest)| Reverse((first, role, rest))));
    }
    Err(ApiError::LimitExceeded(format!(
        "more than {JOINED_INTERVALS_MAX} permissions of several roles cover the range: grant it as one range"
    )))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use proptest::prelude::*;

    use super::*;

    fn range(key: &str, end: &str) -> KeyRange {
        KeyRange::new(Bytes::copy_from_slice(key.as_bytes()), Bytes::copy_from_slice(end.as_bytes()))
    }

    fn permission(kind: i32, key: &str, end: &str) -> Permission {
        Permission {
            perm_type: kind,
            key: Bytes::copy_from_slice(key.as_bytes()),
            range_end: Bytes::copy_from_slice(end.as_bytes()),
        }
    }

    /// Returns the permissions of a user with the given roles.
    fn user<'a>(roles: impl Iterator<Item = &'a [Permission]>) -> KeyPermissions {
        let roles = roles.map(|permissions| Arc::new(RolePermissions::new(permissions))).collect();
        KeyPermissions { roles: Some(roles), generation: 0 }
    }

    #[test]
    fn permits_a_range_that_several_permissions_cover_together() {
        // (granted, requested, covered)
        type Pair = (&'static str, &'static str);
        let table: [(&[Pair], Pair, bool); 25] = [
            (&[], ("a", ""), false),
            (&[("a", "")], ("a", ""), true),
            (&[("a", "")], ("b", ""), false),
            (&[("a", "")], ("a", "b"), false),
            (&[("a", "")], ("a", "\0"), false),
            (&[("a", "")], ("a", "a\0"), true),
            (&[("a", "")], ("a\0", ""), false),
            (&[("a", "c")], ("a", ""), true),
            (&[("a", "c")], ("bzz", ""), true),
            (&[("a", "c")], ("c", ""), false),
            (&[("a", "c")], ("a", "c"), true),
            (&[("a", "c")], ("a", "c\0"), false),
            (&[("a", "c")], ("A", "b"), false),
            (&[("a", "c"), ("c", "e")], ("a", "e"), true),
            (&[("a", "c"), ("b", "e")], ("a", "e"), true),
            (&[("a", "c"), ("d", "e")], ("a", "e"), false),
            (&[("a", "c"), ("d", "e")], ("d", "e"), true),
            (&[("d", "e"), ("a", "c"), ("b", "d")], ("a", "e"), true),
            (&[("a", "b"), ("b", "")], ("a", "b\0"), true),
            (&[("a", "z"), ("b", "c")], ("a", "z"), true),
            (&[("b", "\0")], ("b", "\0"), true),
            (&[("b", "\0"), ("c", "d")], ("zzz", "\0"), true),
            (&[("b", "\0")], ("a", "\0"), false),
            (&[("\0", "\0")], ("\0", "\0"), true),
            (&[("a", "c")], ("c", "a"), false),
        ];
        for (granted, (key, end), covered) in table {
            let permissions: Vec<_> = granted.iter().map(|(key, end)| permission(0, key, end)).collect();
            // The result does not depend on the number of roles.
            for per_role in [1, permissions.len().max(1)] {
                let outcome = user(permissions.chunks(per_role)).check_read(&range(key, end));
                assert_eq!(outcome.is_ok(), covered, "{granted:?}, {per_role} in each role, {key} {end}");
            }
        }
    }

    #[test]
    fn each_type_permits_reads_writes_or_both() {
        for (kind, reads, writes) in [(0, true, false), (1, false, true), (2, true, true), (7, false, false)] {
            let user = user([permission(kind, "a", "")].chunks(1));
            assert_eq!(user.check_read(&range("a", "")).is_ok(), reads, "{kind}");
            assert_eq!(user.check_write(&range("a", "")).is_ok(), writes, "{kind}");
        }
    }

    #[test]
    fn refuses_to_join_more_permissions_than_the_limit() {
        let key = |number: usize| Bytes::from(format!("{number:06}"));
        let joined = |intervals: usize| {
            let roles = [0, 1].map(|first| -> Vec<Permission> {
                let numbers = (first..intervals).step_by(2);
                numbers.map(|n| Permission { perm_type: 0, key: key(n), range_end: key(n + 1) }).collect()
            });
            user(roles.iter().map(Vec::as_slice)).check_read(&KeyRange::new(key(0), key(intervals)))
        };
        assert_eq!(joined(JOINED_INTERVALS_MAX), Ok(()));
        let refusal = joined(JOINED_INTERVALS_MAX + 1).unwrap_err().to_string();
        assert!(refusal.contains("more than 10000 permissions"), "{refusal}");
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(256))]

        /// Compares the range check with a check of every key of up to two letters, for permissions in any number of
        /// roles.
        #[test]
        fn roles_permit_exactly_the_keys_of_their_permissions(
            granted in proptest::collection::vec(("[a-d]{1,2}", "[a-d]{0,2}"), 0..6),
            permissions_per_role in 1_usize..6,
            requested in ("[a-d]{1,2}", "[a-d]{0,2}"),
        ) {
            let permissions: Vec<_> = granted.iter().map(|(key, end)| permission(0, key, end)).collect();
            let user = user(permissions.chunks(permissions_per_role));
            let requested = range(&requested.0, &requested.1);
            let keys: Vec<String> = "abcd".chars().flat_map(|one| {
                std::iter::once(one.to_string())
                    .chain("\0abcde".chars().map(move |two| format!("{one}{two}")))
                    .chain("abcd".chars().map(move |two| format!("{one}{two}\0")))
            }).collect();
            let each = keys.iter().filter(|key| requested.contains(key.as_bytes()))
                .all(|key| permissions.iter().any(|p| range_of(p).contains(key.as_bytes())));
            // All bounds of ranges are among these keys or their successors, so checking these keys is enough.
            prop_assert_eq!(user.check_read(&requested).is_ok(), each && !requested.is_empty());
        }
    }
}
