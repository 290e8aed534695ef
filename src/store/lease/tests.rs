#![allow(clippy::unwrap_used)]

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use proptest::prelude::*;

use super::*;
use crate::base::clock::ManualClock;

const SEC: Duration = Duration::from_secs(1);

fn primary() -> (Arc<ManualClock>, Lessor) {
    let clock = Arc::new(ManualClock::default());
    let lessor = Lessor::new(clock.clone());
    lessor.promote(1, false);
    (clock, lessor)
}

fn expired(lessor: &Lessor, leases_max: usize, retry_after: Duration) -> Vec<i64> {
    lessor.expired(leases_max, usize::MAX, retry_after).into_iter().map(|lease| lease.id).collect()
}

fn restore(lessor: &Lessor, pairs: &[(Bytes, Bytes)], attachments: Vec<(i64, Bytes)>) -> Result<(), String> {
    let stored = StoredLeases::read(|bucket, visit| {
        pairs.iter().filter(|_| bucket == buckets::LEASE).for_each(|(key, value)| visit(key, value));
        Ok(())
    });
    lessor.replace(stored.unwrap()?, || attachments);
    Ok(())
}

fn key(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

#[test]
fn grant_raises_the_ttl_and_stores_a_lease_message() {
    let (_, lessor) = primary();
    let (ttl_secs, write) = lessor.grant(0x0102_0304_0506_0708, 0).unwrap();
    assert_eq!(ttl_secs, 1);
    assert_eq!(write.bucket, b"lease");
    assert_eq!(&write.key[..], [1, 2, 3, 4, 5, 6, 7, 8]);
    // Field 1 is the id and field 2 the TTL, both as varints. There is no remaining TTL.
    assert_eq!(&write.value.unwrap()[..], [0x08, 0x88, 0x8e, 0x98, 0xa8, 0xc0, 0xe0, 0x80, 0x81, 0x01, 0x10, 1]);
    assert_eq!(lessor.grant(0x0102_0304_0506_0708, 9), Err(ApiError::LeaseExists));
}

#[test]
fn grant_refuses_the_same_requests_as_etcd() {
    let (_, lessor) = primary();
    assert_eq!(lessor.grant(0, 10), Err(ApiError::LeaseNotFound));
    assert_eq!(lessor.grant(1, TTL_MAX_SECS + 1), Err(ApiError::LeaseTtlTooLarge));
    assert_eq!(lessor.grant(1, TTL_MAX_SECS).unwrap().0, TTL_MAX_SECS);
    assert_eq!(lessor.grant(2, -5).unwrap().0, 1);
}

#[test]
fn a_lease_can_be_renewed_until_it_expires() {
    let (clock, lessor) = primary();
    lessor.grant(7, 10).unwrap();
    clock.advance(Duration::from_millis(2500));
    let left = lessor.time_to_live(7, false).unwrap();
    assert_eq!((left.granted_ttl, left.ttl), (10, 7));
    assert_eq!(lessor.renew(7), Ok(10));
    clock.advance(10 * SEC - Duration::from_nanos(1));
    assert!(expired(&lessor, 10, SEC).is_empty());
    assert_eq!(lessor.time_to_live(7, false).unwrap().ttl, 0);
    clock.advance(Duration::from_nanos(1));
    assert_eq!(lessor.renew(7), Err(ApiError::LeaseNotFound));
    assert_eq!(lessor.time_to_live(7, false), Err(ApiError::LeaseNotFound));
    assert!(lessor.contains(7), "it exists until the log has revoked it");
    assert_eq!(expired(&lessor, 10, SEC), [7]);
}

#[test]
fn returns_an_expired_lease_again_after_the_retry_time() {
    let (clock, lessor) = primary();
    for id in [3, 1, 2] {
        lessor.grant(id, 1 + id).unwrap();
    }
    clock.advance(10 * SEC);
    assert_eq!(expired(&lessor, 2, 3 * SEC), [1, 2]);
    assert_eq!(expired(&lessor, 2, 3 * SEC), [3]);
    assert!(expired(&lessor, 2, 3 * SEC).is_empty());
    lessor.revoke(1).unwrap();
    clock.advance(3 * SEC);
    assert_eq!(expired(&lessor, 10, 3 * SEC), [2, 3]);
    assert_eq!(lessor.ids(), [2, 3]);
}

#[test]
fn a_key_is_attached_to_at_most_one_lease() {
    let (_, lessor) = primary();
    lessor.grant(1, 5).unwrap();
    lessor.grant(2, 5).unwrap();
    for name in ["b", "a", "c"] {
        lessor.attach(&key(name), 1).unwrap();
    }
    lessor.attach(&key("b"), 2).unwrap();
    assert_eq!(lessor.first_keys(1, 9, 9).unwrap(), (vec![key("a"), key("c")], true));
    assert_eq!(lessor.first_keys(1, 9, 1).unwrap(), (vec![key("a")], false));
    assert_eq!(lessor.time_to_live(2, true).unwrap().keys, [key("b")]);
    assert_eq!(lessor.attach(&key("a"), 9), Err(ApiError::LeaseNotFound));
    assert_eq!(lessor.lease_of(b"a"), 1, "a refused attachment changes nothing");
    lessor.attach(&key("a"), 0).unwrap();
    lessor.detach(b"b");
    assert_eq!((lessor.lease_of(b"a"), lessor.lease_of(b"b"), lessor.lease_of(b"c")), (0, 0, 1));
    let write = lessor.revoke(1).unwrap();
    assert_eq!((write.key.as_ref(), write.value), (&[0, 0, 0, 0, 0, 0, 0, 1][..], None));
    assert_eq!(lessor.lease_of(b"c"), 0);
    assert_eq!(lessor.revoke(1), Err(ApiError::LeaseNotFound));
    assert_eq!(lessor.first_keys(1, 9, 9), Err(ApiError::LeaseNotFound));
}

#[test]
fn leases_expire_only_on_the_primary() {
    let (clock, lessor) = primary();
    lessor.grant(1, 5).unwrap();
    lessor.demote();
    lessor.grant(2, 5).unwrap();
    clock.advance(100 * SEC);
    assert!(expired(&lessor, 10, SEC).is_empty());
    assert_eq!(lessor.renew(1), Err(ApiError::NotLeader));
    assert_eq!(lessor.time_to_live(1, false), Err(ApiError::NotLeader));
    lessor.promote(2, false);
    assert_eq!(lessor.time_to_live(1, false).unwrap().ttl, 5);
    assert_eq!(lessor.time_to_live(2, false).unwrap().ttl, 5);
    clock.advance(5 * SEC);
    assert_eq!(expired(&lessor, 10, SEC), [1, 2]);
}

#[test]
fn no_lease_expires_late_after_a_promotion() {
    let (clock, lessor) = primary();
    for id in 1..=2500 {
        lessor.grant(id, 10).unwrap();
    }
    clock.advance(SEC);
    lessor.promote(2, true);
    clock.advance(10 * SEC - Duration::from_nanos(1));
    assert_eq!(expired(&lessor, 5000, 100 * SEC).len(), 0);
    clock.advance(Duration::from_nanos(1));
    assert_eq!(expired(&lessor, 5000, 100 * SEC).len(), 2500);
}

#[test]
fn a_batch_of_expired_leases_has_a_limited_number_of_keys() {
    let (clock, lessor) = primary();
    for id in 1..=5 {
        lessor.grant(id, 1).unwrap();
        (0..3).for_each(|n| lessor.attach(&Bytes::from(format!("{id}/{n}")), id).unwrap());
    }
    clock.advance(SEC);
    let batch = |keys_max| lessor.expired(100, keys_max, SEC).len();
    assert_eq!([batch(1), batch(4), batch(100), batch(100)], [1, 2, 2, 0]);
}

#[test]
fn restores_granted_leases() {
    let (_, lessor) = primary();
    let stored: Vec<(Bytes, Bytes)> = [(5, 60), (-4, 30)]
        .into_iter()
        .map(|(id, ttl_secs)| lessor.grant(id, ttl_secs).unwrap().1)
        .map(|write| (write.key, write.value.unwrap()))
        .collect();
    let other = Lessor::new(Arc::new(ManualClock::default()));
    restore(&other, &stored, vec![(5, key("k")), (77, key("orphan")), (0, key("free"))]).unwrap();
    assert_eq!(other.first_keys(5, 9, 9).unwrap(), (vec![key("k")], true));
    assert_eq!((other.lease_of(b"orphan"), other.lease_of(b"free")), (0, 0));
    assert_eq!(other.ids(), [-4, 5]);
    other.promote(1, false);
    assert_eq!(other.time_to_live(5, false).unwrap().ttl, 60);
}

#[test]
fn a_long_lease_continues_from_its_last_record_and_a_short_one_restarts() {
    let (clock, lessor) = primary();
    let entry_after = |secs| {
        clock.advance(secs * SEC);
        lessor.cluster_clock.begin_entry(lessor.cluster_clock.read().millis);
    };
    let left = || [1, 2, 3].map(|id| lessor.time_to_live(id, false).unwrap().ttl);
    entry_after(100);
    for (id, ttl_secs) in [(1, 30), (2, 31), (3, 3_600)] {
        lessor.grant(id, ttl_secs).unwrap();
    }
    entry_after(10);
    assert_eq!(lessor.unrecorded([1, 3, 4].into_iter(), lessor.now()), [3]);
    lessor.record_renewal(3).unwrap();
    assert_eq!(lessor.unrecorded([3].into_iter(), lessor.now() + SEC), [0; 0], "the record covers the next second");
    entry_after(11);
    lessor.cluster_clock.record().unwrap();
    // Neither the time since the record nor the time without a leader counts.
    clock.advance(1_000 * SEC);
    lessor.promote(2, true);
    assert_eq!(left(), [30, 10, 3_590]);
    lessor.promote(3, false);
    assert_eq!(left(), [30, 31, 3_600], "below the feature level, no renewal is recorded");
}

#[test]
fn a_lease_without_a_record_counts_from_the_start_of_the_records() {
    let (clock, lessor) = primary();
    lessor.grant(1, 100).unwrap();
    clock.advance(5_000 * SEC);
    lessor.cluster_clock.begin_entry(5_000_000);
    lessor.start_checkpoints().unwrap();
    lessor.cluster_clock.begin_entry(5_040_000);
    lessor.cluster_clock.record().unwrap();
    lessor.promote(2, true);
    assert_eq!(lessor.time_to_live(1, false).unwrap().ttl, 60);
}

#[test]
fn the_time_of_a_restored_store_continues_from_its_newest_lease() {
    let (_, lessor) = primary();
    let grant_at = |(id, millis)| {
        lessor.cluster_clock.begin_entry(millis);
        let write = lessor.grant(id, 3_600).unwrap().1;
        (write.key, write.value.unwrap())
    };
    let (stored, restored) = ([(1, 1_000_000), (2, 1_602_000)].map(grant_at), primary().1);
    restore(&restored, &stored, Vec::new()).unwrap();
    restored.promote(1, true);
    assert_eq!([1, 2].map(|id| restored.time_to_live(id, false).unwrap().ttl), [3_000, 3_600]);
}

#[test]
fn restore_names_the_damaged_record() {
    let lessor = Lessor::new(Arc::new(ManualClock::default()));
    let encode = |id, ttl_secs| stored(id, ttl_secs).value.unwrap();
    let good = encode(1, 5);
    let error = |key: &'static [u8], value: Bytes| restore(&lessor, &[(key.into(), value)], Vec::new()).unwrap_err();
    assert_eq!(error(b"ab\xff", good.clone()), r#"lease bucket: key "ab\\xff" is not 8 bytes long"#);
    let two = b"\0\0\0\0\0\0\0\x02";
    assert_eq!(error(two, good), "lease bucket: record of lease 0000000000000002 is about lease 0000000000000001");
    assert!(error(two, Bytes::from_static(b"\x08")).starts_with("lease bucket: record of lease 0000000000000002: "));
    assert_eq!(error(two, encode(2, -1)), "lease bucket: record of lease 0000000000000002 has TTL -1 s");
}

#[derive(Clone, Debug)]
enum Op {
    Grant(i64, i64),
    Revoke(i64),
    Attach(u8, i64),
    Detach(u8),
    Renew(i64),
    Advance(u64),
    Expired(usize),
}

fn op() -> impl Strategy<Value = Op> {
    let id = 1..6i64;
    prop_oneof![
        (id.clone(), 0..8i64).prop_map(|(id, ttl_secs)| Op::Grant(id, ttl_secs)),
        id.clone().prop_map(Op::Revoke),
        (0..6u8, 0..6i64).prop_map(|(key, id)| Op::Attach(key, id)),
        (0..6u8).prop_map(Op::Detach),
        id.prop_map(Op::Renew),
        (0..4u64).prop_map(Op::Advance),
        (0..4usize).prop_map(Op::Expired),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    /// Compares the lessor with a simple model: a map from id to (TTL, expiry, next due time), and a map from key to
    /// lease.
    #[test]
    fn behaves_as_the_model(ops in prop::collection::vec(op(), 1..80)) {
        let (clock, lessor) = primary();
        let mut leases: BTreeMap<i64, (i64, u64, u64)> = BTreeMap::new();
        let mut of: BTreeMap<Bytes, i64> = BTreeMap::new();
        let mut now = 0;
        let name = |k: u8| Bytes::from(vec![k]);
        for op in ops {
            match op {
                Op::Grant(id, ttl_secs) => {
                    let ttl_secs = ttl_secs.max(1);
                    let free = !leases.contains_key(&id);
                    prop_assert_eq!(lessor.grant(id, ttl_secs).is_ok(), free);
                    let end = now + ttl_secs as u64;
                    leases.entry(id).or_insert((ttl_secs, end, end));
                }
                Op::Revoke(id) => {
                    prop_assert_eq!(lessor.revoke(id).is_ok(), leases.remove(&id).is_some());
                    of.retain(|_, lease| *lease != id);
                }
                Op::Attach(k, id) => {
                    let fits = id == 0 || leases.contains_key(&id);
                    prop_assert_eq!(lessor.attach(&name(k), id).is_ok(), fits);
                    if id == 0 { of.remove(&name(k)); } else if fits { of.insert(name(k), id); }
                }
                Op::Detach(k) => { lessor.detach(&name(k)); of.remove(&name(k)); }
                Op::Renew(id) => match leases.get_mut(&id).filter(|lease| lease.1 > now) {
                    Some(lease) => {
                        prop_assert_eq!(lessor.renew(id), Ok(lease.0));
                        lease.1 = now + lease.0 as u64;
                        lease.2 = lease.1;
                    }
                    None => prop_assert_eq!(lessor.renew(id), Err(ApiError::LeaseNotFound)),
                },
                Op::Advance(secs) => { clock.advance(Duration::from_secs(secs)); now += secs; }
                Op::Expired(max) => {
                    let mut due: Vec<(u64, i64)> =
                        leases.iter().filter(|(_, l)| l.2 <= now).map(|(id, l)| (l.2, *id)).collect();
                    due.sort_unstable();
                    due.truncate(max);
                    let due: Vec<i64> = due.into_iter().map(|(_, id)| id).collect();
                    for id in &due { leases.get_mut(id).unwrap().2 = now + 3; }
                    prop_assert_eq!(expired(&lessor, max, Duration::from_secs(3)), due);
                }
            }
            for (id, lease) in &leases {
                let keys: BTreeSet<Bytes> = of.iter().filter(|(_, l)| *l == id).map(|(k, _)| k.clone()).collect();
                prop_assert_eq!(lessor.first_keys(*id, usize::MAX, usize::MAX).unwrap().0, keys.into_iter().collect::<Vec<_>>());
                prop_assert_eq!(lessor.time_to_live(*id, false).is_ok(), lease.1 > now);
            }
            let mut ids: Vec<(u64, i64)> = leases.iter().map(|(id, l)| (l.1, *id)).collect();
            ids.sort_unstable();
            prop_assert_eq!(lessor.ids(), ids.into_iter().map(|(_, id)| id).collect::<Vec<_>>());
        }
    }
}

#[test]
fn refuses_more_leases_than_the_limit() {
    let (_, lessor) = primary();
    for id in 1..=LEASES_MAX as i64 {
        lessor.grant(id, 10).unwrap();
    }
    assert!(matches!(lessor.grant(-1, 10), Err(ApiError::TooManyLeases(_))));
    lessor.revoke(1).unwrap();
    lessor.grant(-1, 10).unwrap();
}

#[test]
fn an_attached_key_does_not_keep_its_request_in_memory() {
    let (_, lessor) = primary();
    lessor.grant(7, 10).unwrap();
    let request = key("key and value");
    lessor.attach(&request.slice(..3), 7).unwrap();
    assert!(request.is_unique());
}
