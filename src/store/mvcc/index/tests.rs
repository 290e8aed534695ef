#![allow(clippy::unwrap_used, reason = "a test that fails panics")]

use std::{collections::BTreeMap, ops::ControlFlow};

use bytes::Bytes;
use proptest::prelude::*;

use super::{Direction, Index, KEY_START_BYTES, KeyState, Node, Part, REVISION_START_BYTES, key_index::KeyIndex, tree};
use crate::store::mvcc::{KeyRange, Revision};

/// Parses a history: "2 3 5t 7" means put at 2, put at 3, deleted at 5, put at 7. "7.1" is change 1 of revision 7.
fn states(script: &str) -> Vec<KeyState> {
    let mut live: Option<KeyState> = None;
    script
        .split_whitespace()
        .map(|word| {
            let (number, tombstone) = word.strip_suffix('t').map_or((word, false), |number| (number, true));
            let (main, sub) = number.split_once('.').unwrap_or((number, "0"));
            let revision = Revision { main: main.parse().unwrap(), sub: sub.parse().unwrap() };
            let state =
                if tombstone { KeyState::tombstone(revision) } else { KeyState::after_put(revision, live, false) };
            live = (!tombstone).then_some(state);
            state
        })
        .collect()
}

fn key_index(script: &str) -> KeyIndex {
    let mut all = states(script).into_iter();
    let mut index = KeyIndex::new(all.next().unwrap());
    all.for_each(|state| index.push(state));
    index
}

fn text(index: &KeyIndex) -> String {
    let words = index.states().iter().map(|state| {
        let sub = if state.revision().sub > 0 { format!(".{}", state.revision().sub) } else { String::new() };
        format!("{}{sub}{}", state.revision().main, if state.is_tombstone() { "t" } else { "" })
    });
    words.collect::<Vec<_>>().join(" ")
}

#[test]
fn a_key_with_one_revision_takes_40_bytes() {
    assert_eq!(size_of::<KeyIndex>(), 40);
}

#[test]
fn keeps_every_state_until_a_compaction() {
    let subs = [0, 1, u32::MAX];
    let versions = [0, 1, i64::MAX];
    let mut all: Vec<KeyState> = Vec::new();
    for (sub, version) in subs.into_iter().flat_map(|sub| versions.map(|version| (sub, version))) {
        for leased in [false, true] {
            let revision = Revision { main: all.len() as i64 + 2, sub };
            let created = if version == 0 { 0 } else { revision.main };
            all.push(KeyState::new(revision, created, version, leased && version > 0));
        }
    }
    let mut index = KeyIndex::new(all[0]);
    for (number, pushed) in all.iter().enumerate().skip(1) {
        index.push(*pushed);
        assert_eq!((index.states(), index.newest()), (&all[..=number], pushed));
        assert!(all[..=number].iter().all(|state| index.contains(state.revision())));
        let seen: Vec<_> = all[..=number].iter().map(|state| index.at(state.revision().main)).collect();
        let expected: Vec<_> = all[..=number].iter().map(|state| Some(*state).filter(|s| s.version > 0)).collect();
        assert_eq!(seen, expected);
        // A compaction at or above the newest revision leaves only that one.
        let main = pushed.revision().main;
        for revision in [main, main + 1] {
            let mut compacted = index.clone();
            let is_kept = compacted.compact(revision, &mut Vec::new());
            assert_eq!(is_kept, pushed.version > 0 || revision == main);
            assert!(!is_kept || compacted == KeyIndex::new(*pushed));
        }
        let mut undone = index.clone();
        assert!(undone.pop());
        assert_eq!(undone.states(), &all[..number]);
    }
    assert!(!KeyIndex::new(all[0]).pop());
}

#[test]
fn a_put_after_a_tombstone_starts_a_new_generation() {
    let index = key_index("2 3 5t 7 9");
    // (read at, (mod revision, create revision, version))
    let cases = [
        (1, None),
        (2, Some((2, 2, 1))),
        (3, Some((3, 2, 2))),
        (4, Some((3, 2, 2))),
        (5, None),
        (6, None),
        (7, Some((7, 7, 1))),
        (8, Some((7, 7, 1))),
        (9, Some((9, 7, 2))),
        (99, Some((9, 7, 2))),
    ];
    for (at, expected) in cases {
        let found = index.at(at).map(|state| (state.revision().main, state.created, state.version));
        assert_eq!(found, expected, "at {at}");
    }
}

#[test]
fn reads_the_last_change_of_a_revision() {
    let index = key_index("2.0 2.1 3.0 3.1t");
    assert_eq!(index.at(2).unwrap().revision(), Revision { main: 2, sub: 1 });
    assert_eq!(index.at(3), None);
}

#[test]
fn compaction_keeps_all_changes_that_later_reads_need() {
    // (history, compact revision, remaining history)
    let cases = [
        ("2 3 5 7", 1, "2 3 5 7"),
        ("2 3 5 7", 2, "2 3 5 7"),
        ("2 3 5 7", 3, "3 5 7"),
        ("2 3 5 7", 4, "3 5 7"),
        ("2 3 5 7", 6, "5 7"),
        ("2 3 5 7", 7, "7"),
        ("2 3 5 7", 8, "7"),
        ("2 3t", 2, "2 3t"),
        // A tombstone at the compact revision is kept, one below it is not.
        ("2 3t", 3, "3t"),
        ("2 3t", 4, ""),
        ("2 3t 5", 3, "3t 5"),
        ("2 3t 5", 4, "5"),
        ("2 3t 5", 5, "5"),
        ("2 3t 5t 7", 6, "7"),
        // All changes of the compact revision itself are kept.
        ("2 5.0 5.1 7", 5, "5 5.1 7"),
        ("2 5.0 5.1t", 5, "5 5.1t"),
        ("2 5.0 5.1t", 6, ""),
    ];
    for (history, revision, left) in cases {
        let (mut index, mut states) = (key_index(history), Vec::new());
        let remains = index.compact(revision, &mut states);
        states.extend(index.states().iter().filter(|_| remains));
        assert_eq!(states, key_index(history).states(), "each state is either removed or left");
        assert_eq!(if remains { text(&index) } else { String::new() }, left, "{history} compacted at {revision}");
    }
}

#[test]
fn contains_only_exact_revisions() {
    let index = key_index("2 3.1 5t");
    for (main, sub, expected) in [(2, 0, true), (3, 0, false), (3, 1, true), (5, 0, true), (4, 0, false)] {
        assert_eq!(index.contains(Revision { main, sub }), expected);
    }
}

fn range(start: &[u8], end: &[u8]) -> KeyRange {
    KeyRange::new(Bytes::copy_from_slice(start), Bytes::copy_from_slice(end))
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    /// Walks in steps of any size return the same as a list of all changes, before and after a compaction in steps.
    #[test]
    fn scans_and_counts_match_a_list_of_changes(
        changes in prop::collection::vec((0u8..12, any::<bool>()), 1..60),
        start in 0u8..12,
        end in 0u8..14,
        at in 0i64..62,
        compacted in 0i64..62,
        keys_max in 1usize..5,
    ) {
        let mut index = Index::default();
        let mut live: BTreeMap<Vec<u8>, KeyState> = BTreeMap::new();
        let mut at_revision = BTreeMap::new();
        for (main, (key, delete)) in (2..).zip(changes) {
            let (key, revision) = (vec![key], Revision { main, sub: 0 });
            let before = live.remove(&key);
            let state = if delete { KeyState::tombstone(revision) } else { KeyState::after_put(revision, before, main % 3 == 0) };
            if delete && before.is_none() { continue }
            index.record(&key, state);
            if !delete { live.insert(key, state); }
            if main <= at { at_revision = live.clone() }
        }
        let range = if end == 13 { range(&[start], &[0]) } else { range(&[start], &[end + 1]) };
        let expected: Vec<_> = at_revision.into_iter().filter(|(key, _)| range.contains(key)).collect();
        prop_assert_eq!(walk(&index, &range, at, keys_max), expected.clone());
        let mut after = None;
        loop {
            after = index.compact_step(after.as_deref(), compacted, keys_max, &mut Vec::new());
            if after.is_none() { break }
        }
        if compacted <= at {
            prop_assert_eq!(walk(&index, &range, at, keys_max), expected);
        }
    }
}

fn walk(index: &Index, range: &KeyRange, at: i64, keys_max: usize) -> Vec<(Vec<u8>, KeyState)> {
    let (mut seen, mut counted) = (Vec::new(), 0);
    let mut after = None;
    loop {
        counted += index.count(range, after.as_deref(), at, keys_max).0;
        after = index.scan(range, Direction::Ascending, after.as_deref(), at, keys_max, &mut |key, state| {
            seen.push((key.to_vec(), state));
            ControlFlow::Continue(())
        });
        if after.is_none() {
            break;
        }
    }
    assert_eq!(counted, seen.len() as i64);
    seen
}

/// Compares a tree of several levels with sorted maps: histories, walks in both directions, counts and compactions.
mod against_a_model {
    use super::*;

    #[derive(Clone, Debug, Default)]
    struct Model {
        history: BTreeMap<Vec<u8>, Vec<KeyState>>,
    }

    impl Model {
        fn live(&self, key: &[u8]) -> Option<KeyState> {
            self.history.get(key)?.last().copied().filter(|state| !state.is_tombstone())
        }

        fn at(&self, range: &KeyRange, at: i64) -> Vec<(Vec<u8>, KeyState)> {
            let found = self.history.iter().filter(|(key, _)| range.contains(key)).filter_map(|(key, states)| {
                let state = states.iter().rev().find(|state| state.revision().main <= at)?;
                (!state.is_tombstone()).then(|| (key.clone(), *state))
            });
            found.collect()
        }
    }

    impl Model {
        /// Builds the index of the model from two parts, divided at the key `middle`.
        fn build(&self, middle: &[u8]) -> Index {
            let part = |is_right: bool| {
                let keys = self.history.iter().filter(move |(key, _)| (key.as_slice() >= middle) == is_right);
                Part::from_sorted(keys.map(|(key, states)| (key.as_slice(), states.iter().copied())))
            };
            Index::from_parts([part(false), part(true)].into_iter())
        }
    }

    /// Returns keys with common prefixes, as in real data, and random ones.
    fn key(seed: u32) -> Vec<u8> {
        match seed % 4 {
            0 => format!("/registry/pods/{:08}", seed / 4 % 1_500).into_bytes(),
            1 => format!("/{}", seed / 4 % 700).into_bytes(),
            2 => vec![(seed >> 8) as u8; (seed >> 16) as usize % 40 + 1],
            _ => vec![b'l'; 300 + (seed >> 8) as usize % 9_000],
        }
    }

    fn all() -> KeyRange {
        range(b"\0", b"\0")
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(24))]

        #[test]
        #[ignore = "takes several seconds: .ci/run long_tests"]
        fn behaves_like_sorted_maps(
            changes in prop::collection::vec((any::<u32>(), 0u8..4), 1..4_000),
            compactions in prop::collection::vec(0.0f64..1.0, 0..3),
            ranges in prop::collection::vec((any::<u32>(), any::<u32>(), 0.0f64..1.0), 8),
            keys_max in 1usize..300,
            parted_at in any::<u32>(),
        ) {
            let (mut index, mut model) = (Index::default(), Model::default());
            let mut main = 1;
            for (seed, kind) in changes {
                let key = key(seed);
                let live = model.live(&key);
                if kind == 0 && live.is_none() { continue }
                main += 1;
                let revision = Revision { main, sub: seed % 3 };
                let state =
                    if kind == 0 { KeyState::tombstone(revision) } else { KeyState::after_put(revision, live, kind == 1) };
                if seed % 5 == 0 {
                    index.record(&key, KeyState::tombstone(revision));
                    index.undo(&key);
                }
                index.record(&key, state);
                model.history.entry(key).or_default().push(state);
            }
            check_totals(&index);
            let built = model.build(&key(parted_at));
            check_totals(&built);
            let mut compacted = 0;
            compare(&index, &model, &ranges, compacted, main, keys_max);
            compare(&built, &model, &ranges, compacted, main, keys_max);
            for share in compactions {
                compacted = ((main as f64 * share) as i64).max(compacted);
                let mut after = None;
                loop {
                    after = index.compact_step(after.as_deref(), compacted, keys_max, &mut Vec::new());
                    if after.is_none() { break }
                }
                check_totals(&index);
                compare(&index, &model, &ranges, compacted, main, keys_max);
            }
        }
    }

    fn compare(index: &Index, model: &Model, ranges: &[(u32, u32, f64)], compacted: i64, newest: i64, keys_max: usize) {
        for (start, end, share) in ranges {
            let range = if start % 5 == 0 { all() } else { range(&key(*start), &key(*end)) };
            let share = if start % 3 == 0 { 1.0 } else { *share };
            let at = compacted + ((newest - compacted) as f64 * share) as i64;
            let expected = model.at(&range, at);
            for direction in [Direction::Ascending, Direction::Descending] {
                let mut found = visited(index, &range, direction, at, keys_max);
                if direction == Direction::Descending {
                    found.reverse();
                }
                assert_eq!(found, expected, "{direction:?} at {at}, compacted at {compacted}");
            }
            let (mut total, mut after) = (0, None);
            loop {
                let (counted, next) = index.count(&range, after.as_deref(), at, keys_max);
                total += counted;
                after = next;
                if after.is_none() {
                    break;
                }
            }
            assert_eq!(total, expected.len() as i64);
            for (key, state) in expected {
                assert_eq!(index.get(&key, at), Some(state));
                assert!(index.contains(&key, state.revision()));
            }
        }
    }

    fn visited(
        index: &Index,
        range: &KeyRange,
        direction: Direction,
        at: i64,
        keys_max: usize,
    ) -> Vec<(Vec<u8>, KeyState)> {
        let (mut seen, mut after) = (Vec::new(), None);
        loop {
            after = index.scan(range, direction, after.as_deref(), at, keys_max, &mut |key, state| {
                seen.push((key.to_vec(), state));
                ControlFlow::Continue(())
            });
            if after.is_none() {
                return seen;
            }
        }
    }

    /// Checks that totals are correct, keys are within the bounds of their nodes, and all leaves have the same depth.
    fn check_totals(Index { root, totals }: &Index) {
        fn check(node: &Node, low: Option<&[u8]>, high: Option<&[u8]>) -> usize {
            match node {
                Node::Leaf(leaf) => {
                    assert_eq!(leaf.keys.len(), leaf.values.len());
                    for at in 0..leaf.keys.len() {
                        let key = leaf.keys.get(at);
                        assert!(low.is_none_or(|low| low <= key) && high.is_none_or(|high| key < high));
                        assert!(at == 0 || leaf.keys.get(at - 1) < key);
                    }
                    0
                }
                Node::Branch(branch) => {
                    assert_eq!(branch.bounds.len() + 1, branch.children.len());
                    let depths = branch.children.iter().enumerate().map(|(at, child)| {
                        assert_eq!(child.totals, child.node.totals());
                        assert!(child.totals.keys > 0);
                        let low = if at == 0 { low } else { Some(branch.bounds.get(at - 1)) };
                        let high = if at + 1 == branch.children.len() { high } else { Some(branch.bounds.get(at)) };
                        check(&child.node, low, high)
                    });
                    let depths: Vec<_> = depths.collect();
                    assert!(depths.iter().all(|depth| *depth == depths[0]));
                    depths[0] + 1
                }
            }
        }
        check(root, None, None);
        assert_eq!(*totals, root.totals());
    }

    #[test]
    fn counts_unchanged_subtrees_by_their_totals() {
        let mut index = Index::default();
        for number in 0..20_000i64 {
            let state = KeyState::after_put(Revision { main: number + 2, sub: 0 }, None, false);
            index.record(format!("/{number:06}").as_bytes(), state);
        }
        let part = range(b"/000777", b"/019001");
        // Only the two leaves at the ends of the range are read.
        assert_eq!(index.count(&part, None, 20_001, 2 * tree::NODE_ITEMS_MAX), (18_224, None));
        let deleted = KeyState::tombstone(Revision { main: 20_002, sub: 0 });
        index.record(b"/010000", deleted);
        assert_eq!(index.count(&part, None, 20_002, 2 * tree::NODE_ITEMS_MAX), (18_223, None));
        // At an older revision, the leaf that has changed since is read as well.
        assert_eq!(index.count(&part, None, 20_001, 3 * tree::NODE_ITEMS_MAX), (18_224, None));
    }

    #[test]
    fn a_compaction_skips_subtrees_that_it_cannot_change() {
        let mut index = Index::default();
        for number in 0..20_000i64 {
            let state = KeyState::after_put(Revision { main: number + 2, sub: 0 }, None, false);
            index.record(format!("/{number:06}").as_bytes(), state);
        }
        assert_eq!(index.compact_step(None, 20_001, 1, &mut Vec::new()), None);
        index.record(b"/010000", KeyState::tombstone(Revision { main: 20_002, sub: 0 }));
        assert_eq!(index.compact_step(None, 20_003, tree::NODE_ITEMS_MAX + 1, &mut Vec::new()), None);
        assert_eq!(index.known_and_live(&all()), (19_999, 19_999));
    }
}

#[test]
fn deleting_keys_does_not_increase_the_memory_for_a_start() {
    let mut index = Index::default();
    let key = |number: i64| format!("key{number:05}").into_bytes();
    for number in 0..1_000 {
        index.record(&key(number), KeyState::after_put(Revision { main: number + 2, sub: 0 }, None, false));
    }
    let full = index.start_bytes();
    assert_eq!(full, 1_000 * (KEY_START_BYTES + 2 * REVISION_START_BYTES + 8));
    for number in 0..1_000 {
        index.record(&key(number), KeyState::tombstone(Revision { main: 2_000, sub: number as u32 }));
    }
    assert_eq!(index.start_bytes(), full);
    while index.compact_step(None, 3_000, usize::MAX, &mut Vec::new()).is_some() {}
    assert_eq!(index.start_bytes(), 0);
}

#[test]
fn a_step_of_a_scan_is_limited_by_the_length_of_its_names() {
    for (name_bytes, expected) in [(10, 40), (1_000, 10), (100_000, 1)] {
        let (mut index, mut visited) = (Index::default(), 0);
        for number in 1..=50 {
            let revision = Revision { main: number.into(), sub: 0 };
            index.record(&vec![number; name_bytes], KeyState::after_put(revision, None, false));
        }
        let resume = index.scan(&range(&[0], &[0]), Direction::Ascending, None, 50, 40, &mut |_, _| {
            visited += 1;
            ControlFlow::Continue(())
        });
        assert_eq!((visited, resume.is_some()), (expected, true), "{name_bytes}");
    }
}
