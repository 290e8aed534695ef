#![allow(clippy::unwrap_used, reason = "tests")]

use bytes::Bytes;

use super::*;
use crate::base::proto::revgatepb::StepReceipt;

const TABLE_BYTES_MAX: u64 = 100_000;

fn request(user: &str, key: impl ToString, ttl_secs: u32) -> Idempotency {
    let [id_high, id_low] = id_of(user, key.to_string().as_bytes());
    Idempotency { id_high, id_low, fingerprint: 7, ttl_secs, received_millis: 0, table_bytes_max: TABLE_BYTES_MAX }
}

fn put_receipt(revision: i64) -> Receipt {
    let steps = vec![StepReceipt { is_created: true, ..StepReceipt::default() }];
    Receipt { revision, has_written: true, steps, ..Receipt::default() }
}

/// Inserts keys of a user until the table refuses one. Returns their number.
fn fill(table: &mut IdempotencyTable, user: &str) -> u64 {
    let is_inserted = |key: &u64| {
        let request = request(user, key, 600);
        table.admit(&request).map(|()| table.insert(&request, &put_receipt(1), 0)).is_ok()
    };
    (0..).take_while(is_inserted).count() as u64
}

#[derive(Default)]
struct File(BTreeMap<Bytes, Bytes>);

impl File {
    fn store(&mut self, table: &mut IdempotencyTable) {
        for BucketWrite { key, value, .. } in table.take_writes() {
            match value {
                Some(value) => self.0.insert(key, value),
                None => self.0.remove(&key),
            };
        }
    }

    fn load(&self) -> Result<IdempotencyTable, String> {
        let visit_pairs = |_: &[u8], visit: &mut dyn FnMut(&[u8], &[u8])| {
            self.0.iter().for_each(|(key, value)| visit(key, value));
            Ok(())
        };
        IdempotencyTable::read(visit_pairs).unwrap()
    }
}

#[test]
fn a_key_belongs_to_one_request_of_one_user() {
    let mut table = IdempotencyTable::default();
    table.insert(&request("ab", "c", 10), &put_receipt(5), 0);
    assert_eq!(table.find(&request("ab", "c", 600)), Ok(Some(put_receipt(5))));
    assert_eq!(table.find(&request("a", "bc", 10)), Ok(None));
    let other = Idempotency { fingerprint: 8, ..request("ab", "c", 10) };
    assert_eq!(table.find(&other), Err(ApiError::IdempotencyMismatch));
}

#[test]
fn a_record_lives_for_its_ttl_and_a_request_that_is_older_is_dropped() {
    let (mut table, request) = (IdempotencyTable::default(), request("", "key", 10));
    table.insert(&request, &put_receipt(5), 2_500);
    table.expire(12_999);
    assert!(table.find(&request).unwrap().is_some() && table.admit(&request).is_ok());
    table.expire(13_000);
    assert_eq!((table.find(&request), table.bytes()), (Ok(None), 0));
    assert_eq!(table.admit(&Idempotency { received_millis: 2_500, ..request }), Err(ApiError::RequestExpired));
    assert_eq!(table.admit(&Idempotency { received_millis: 3_001, ..request }), Ok(()));
}

#[test]
fn one_user_cannot_take_the_whole_table() {
    let mut table = IdempotencyTable::default();
    let [first, second] = ["first", "second"].map(|user| fill(&mut table, user));
    assert!(second > first / 20 && table.bytes() <= TABLE_BYTES_MAX, "{first} {second} {}", table.bytes());
    assert_eq!(table.admit(&request("first", "new", 600)), Err(ApiError::IdempotencyTableFull));
    assert_eq!(table.admit(&request("third", "new", 600)), Ok(()));
    assert!(table.find(&request("first", 0, 600)).unwrap().is_some(), "no key is forgotten early");
}

#[test]
fn the_record_of_a_put_takes_less_than_128_bytes() {
    let mut table = IdempotencyTable::default();
    for key in 0..10_000 {
        // A restored store has revisions of 14 digits.
        table.insert(&request("", key, 600), &put_receipt(99_999_999_999_999), key * 100);
    }
    assert!(table.bytes() / 10_000 < 128, "{}", table.bytes());
}

#[test]
fn the_stored_rows_give_the_same_table() {
    let (mut table, mut file) = (IdempotencyTable::default(), File::default());
    let request = |key: u64| request(["a", "b"][key as usize % 2], key, key as u32 % 7 + 1);
    for key in 0..5_000 {
        table.insert(&request(key), &put_receipt(key as i64), key * 3);
        table.expire(key * 3);
        file.store(&mut table);
    }
    let mut loaded = file.load().unwrap();
    assert_eq!((&loaded.rows, &loaded.index, &loaded.user_bytes), (&table.rows, &table.index, &table.user_bytes));
    assert_eq!((loaded.bytes, loaded.forgotten_secs), (table.bytes, 14));
    assert_eq!(loaded.find(&request(4_999)), Ok(Some(put_receipt(4_999))));
    loaded.clear();
    file.store(&mut loaded);
    assert_eq!((file.load().unwrap().bytes(), loaded.bytes(), loaded.user_bytes.len()), (0, 0, 0));
}

#[test]
fn a_row_has_the_stored_format_and_its_damage_is_found() {
    let (mut table, mut file) = (IdempotencyTable::default(), File::default());
    let [id_high, id_low] = [b"01234567", b"89abcdef"].map(|half| u64::from_be_bytes(*half));
    let request = Idempotency { id_high, id_low, ..request("", "", 600) };
    table.insert(&request, &put_receipt(5), 1);
    file.store(&mut table);
    let (key, value) = file.0.pop_first().unwrap();
    assert_eq!(&key[..], b"\0\0\x02\x59\0\0\0\0");
    assert_eq!(&value[..value.len() - 4], b"0123456789abcdef\0\0\0\0\0\0\0\x07\x08\x08\x05\x10\x01\x22\x02\x08\x01");
    assert_eq!(check_record(&key, &value), Ok(()));
    for position in 0..value.len() {
        let mut damaged = value.to_vec();
        damaged[position] ^= 1;
        file.0.insert(key.clone(), damaged.into());
        assert!(file.load().unwrap_err().contains("checksum"));
    }
}
