//! Tests of groups, activity, and the rules of quotas.

#![allow(clippy::unwrap_used, reason = "tests")]

use std::{cell::RefCell, collections::BTreeSet, time::Duration};

use proptest::prelude::*;

use super::{Activity, Baseline, Effect, Quota, Quotas, Scope, Usage, name_text};

fn put(key: &str, before: Option<u64>, after: u64) -> Effect<'_> {
    Effect { key: key.as_bytes(), before, after: Some(after) }
}

fn with(prefix: &str, quota: Quota, bytes_when_set: u64) -> Quotas {
    let quotas = Quotas::default();
    quotas.set(prefix.as_bytes(), Some(quota), Baseline::new(bytes_when_set)).unwrap();
    quotas
}

fn passes(quotas: &Quotas, effects: &[Effect<'_>], [keys, bytes]: [u64; 2]) -> bool {
    quotas
        .enforce(effects.iter().copied(), |_| Usage { keys, bytes, history_bytes: 0 }, || Some(Duration::ZERO))
        .is_ok()
}

#[test]
fn groups_are_first_folders_or_resources() {
    for (key, group) in [
        ("plain", ""),
        ("/plain", ""),
        ("app/a/b", "app/"),
        ("/app/a/b", "/app/"),
        ("/registry/health", "/registry/"),
        ("/registry/pods/a.b/c", "/registry/pods/"),
        ("/registry/services/specs/a/b", "/registry/services/specs/"),
        ("/registry/example.com/reports/a/b", "/registry/example.com/reports/"),
        ("/registry/example.com/key", "/registry/example.com/"),
    ] {
        assert_eq!(Scope::top_level(key.as_bytes()).group(), group.as_bytes(), "{key}");
    }
}

#[test]
fn activity_keeps_the_total_with_a_bounded_number_of_rows() {
    let mut activity = Activity::default();
    for number in 0..5_000 {
        activity.record(format!("{number}/key").as_bytes(), "ann", 1);
        activity.record(format!("busy/{number}").as_bytes(), "bob", 10);
    }
    let writers = activity.writers();
    assert_eq!(writers.len(), 1_000);
    assert_eq!(
        (writers[0].group, writers[0].user, writers[0].last_key),
        (&b"busy/"[..], &b"bob"[..], &b"busy/4999"[..])
    );
    assert_eq!(writers.iter().map(|writer| writer.counts.bytes).sum::<u64>() + activity.other.bytes, 55_000);
}

#[test]
fn a_full_prefix_refuses_only_growth() {
    let quotas = with("a/", Quota { keys: Some(2), bytes: Some(10_000), ..Quota::default() }, 0);
    let delete = Effect { key: b"a/old", before: Some(5_000), after: None };
    assert!(passes(&quotas, &[put("a/1", None, 10)], [2, 10_000]));
    assert!(!passes(&quotas, &[put("a/1", None, 10)], [3, 100]));
    assert!(!passes(&quotas, &[put("a/1", None, 10)], [2, 10_001]));
    assert!(passes(&quotas, &[put("b/1", None, 10)], [9, 99_000]));
    assert!(passes(&quotas, &[delete, put("a/1", None, 5_000)], [9, 99_000]));
    assert!(passes(&quotas, &[put("a/1", Some(10), 1_034)], [2, 11_536]));
    assert!(!passes(&quotas, &[put("a/1", Some(10), 1_035)], [2, 10_001]));
    assert!(!passes(&quotas, &[put("a/1", Some(10), 11)], [2, 11_537]));

    let lowered = with("", Quota { bytes: Some(0), ..Quota::default() }, 50_000);
    assert!(passes(&lowered, &[put("a/1", Some(10), 110)], [2, 50_100]));
    assert!(passes(&lowered, &[put("compact_rev_key", None, 20)], [2, 99_000]));
    assert!(!passes(&lowered, &[put("a/1", None, 10)], [2, 50_010]));
}

#[test]
fn a_rate_counts_applied_writes_and_those_in_flight() {
    let quotas = with("/registry/", Quota { writes_per_second: Some(2), each_child: true, ..Quota::default() }, 0);
    let reserve = |key, millis| quotas.reserve(&[put(key, Some(1), 1)], || true, Duration::from_millis(millis));
    let in_flight = [reserve("/registry/pods/a", 0).unwrap(), reserve("/registry/pods/b", 0).unwrap()];
    let error = reserve("/registry/pods/c", 0).unwrap_err().to_string();
    assert!(error.contains("'/registry/pods/': its quota allows 2 writes per second"), "{error}");
    assert!(reserve("/registry/secrets/a", 0).is_ok());
    drop(in_flight);

    for key in ["/registry/pods/a", "/registry/leases/a"] {
        assert!(passes(&quotas, &[put(key, Some(1), 1); 6], [1, 1]));
    }
    quotas.forget_settled(Duration::from_secs(1));
    assert!(reserve("/registry/pods/c", 2_000).is_err());
    assert!(reserve("/registry/pods/c", 2_001).is_ok());
    assert!(reserve("/registry/leases/a", 0).is_ok());
    assert!(quotas.reserve(&[put("/registry/pods/c", None, 1)], || false, Duration::ZERO).unwrap().is_empty());
}

#[test]
fn a_restore_replaces_all_quotas() {
    let quota = Quota { keys: Some(1), report_only: true, ..Quota::default() };
    let (key, value) = Quotas::default().set(b"a/", Some(quota), Baseline::new(7)).unwrap();
    let stored = br#"{"limits":{"keys":1,"each_child":false,"report_only":true},"bytes_when_set":7}"#;
    assert_eq!((&key[..], value.as_deref()), (&b"revgateQuota:a/"[..], Some(&stored[..])));
    let quotas = with("b/", quota, 0);
    quotas.restore(&[("downgrade".into(), "{}".into()), (key, value.unwrap())]).unwrap();
    assert!(passes(&quotas, &[put("a/1", None, 1)], [2, 2]));
    let rules = Vec::from_iter(quotas.list(b"").iter().map(|rule| (rule.prefix.clone(), rule.violations())));
    assert_eq!(rules, [("a/".into(), 1)]);
}

#[test]
fn a_stored_baseline_covers_every_oversized_child() {
    let mut baseline = Baseline::default();
    (1..=100u8).for_each(|child| baseline.add_oversized(&[child], child.into()));
    let baseline: Baseline = serde_json::from_slice(&serde_json::to_vec(&baseline).unwrap()).unwrap();
    assert_eq!([100, 37, 36, 1, 0].map(|child| baseline.bytes_of(&[child])), [100, 37, 36, 36, 36]);
}

#[test]
fn names_that_are_not_text_stay_distinct() {
    assert_eq!([name_text(b"\xff/"), name_text(b"\xfe/"), name_text("é/".as_bytes())], ["\\xff/", "\\xfe/", "é/"]);
}

proptest! {
    #[test]
    fn every_prefix_of_a_key_applies(prefixes in prop::collection::btree_set("[ab/]{0,4}", 0..30), key in "[ab/]{1,5}") {
        let quotas = Quotas::default();
        for prefix in &prefixes {
            quotas.set(prefix.as_bytes(), Some(Quota { keys: Some(1), ..Quota::default() }), Baseline::default()).unwrap();
        }
        let asked = RefCell::new(BTreeSet::new());
        let usage = |scope: Scope<'_>| {
            asked.borrow_mut().insert(String::from_utf8(scope.name().to_vec()).unwrap());
            Usage::default()
        };
        prop_assert!(quotas.predict(&[put(&key, None, 1)], usage).is_none());
        let expected: BTreeSet<_> = prefixes.into_iter().filter(|prefix| key.starts_with(prefix)).collect();
        prop_assert_eq!(asked.into_inner(), expected);
    }
}
