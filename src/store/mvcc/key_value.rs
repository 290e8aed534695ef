//! Encoding and decoding of stored key-value pairs, in the protobuf format of `mvccpb.KeyValue`.
//!
//! The code is written by hand and decodes pairs in place, because a read of a million keys must not allocate a million
//! messages.

use std::sync::Arc;

use bytes::Bytes;

use super::{MvccError, Revision};
use crate::{base::proto::mvccpb, store::space::Effect};

/// A key-value pair, borrowed from memory or from a mapped page of the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub(crate) struct KeyValueRef<'a> {
    /// The key.
    pub(crate) key: &'a [u8],
    /// Revision of the last creation of the key.
    pub(crate) create_revision: i64,
    /// Revision of the last change.
    pub(crate) mod_revision: i64,
    /// Version of the key: 1 on creation, and one more with each later put.
    pub(crate) version: i64,
    /// The value.
    pub(crate) value: &'a [u8],
    /// ID of the attached lease; 0 for none.
    pub(crate) lease: i64,
}

impl<'a> KeyValueRef<'a> {
    /// Decodes the pair stored at `revision` without copying. Skips unknown fields. Errors contain the revision.
    pub(super) fn decode_at(revision: Revision, encoded: &'a [u8]) -> Result<KeyValueRef<'a>, MvccError> {
        decode_fields(encoded).map_err(|what| MvccError::DamagedRecord { revision, what: what.to_owned() })
    }

    /// Appends the encoded pair. Fields are in ascending order; zero and empty ones are left out.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        put_bytes(out, KEY_FIELD, self.key);
        put_int64(out, CREATE_REVISION_FIELD, self.create_revision);
        put_int64(out, MOD_REVISION_FIELD, self.mod_revision);
        put_int64(out, VERSION_FIELD, self.version);
        put_bytes(out, VALUE_FIELD, self.value);
        put_int64(out, LEASE_FIELD, self.lease);
    }

    /// Returns the size of the encoded pair, in bytes.
    pub(crate) fn encoded_len(&self) -> usize {
        self.encoded_len_with(self.value.len())
    }

    /// Returns the size that the encoded pair would have with a value of `value_bytes`.
    pub(super) fn encoded_len_with(&self, value_bytes: usize) -> usize {
        let bytes = |len: usize| match len {
            0 => 0,
            len => 1 + varint_len(len as u64) + len,
        };
        let numbers = [self.create_revision, self.mod_revision, self.version, self.lease];
        let numbers =
            numbers.iter().filter(|number| **number != 0).map(|number| 1 + varint_len(number.cast_unsigned()));
        bytes(self.key.len()) + bytes(value_bytes) + numbers.sum::<usize>()
    }

    /// Returns an owned copy.
    #[expect(clippy::wrong_self_convention, reason = "by value, `ToOwned` would win for a reference")]
    pub(crate) fn to_owned(&self) -> mvccpb::KeyValue {
        mvccpb::KeyValue {
            key: Bytes::copy_from_slice(self.key),
            create_revision: self.create_revision,
            mod_revision: self.mod_revision,
            version: self.version,
            value: Bytes::copy_from_slice(self.value),
            lease: self.lease,
        }
    }
}

impl<'a> From<&'a mvccpb::KeyValue> for KeyValueRef<'a> {
    fn from(kv: &'a mvccpb::KeyValue) -> Self {
        KeyValueRef {
            key: &kv.key,
            create_revision: kv.create_revision,
            mod_revision: kv.mod_revision,
            version: kv.version,
            value: &kv.value,
            lease: kv.lease,
        }
    }
}

/// Revisions and version of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct KeyMeta {
    /// Revision that created the key.
    pub(crate) create_revision: i64,
    /// Revision of the last change.
    pub(crate) mod_revision: i64,
    /// Number of puts since the key was created, including the first one.
    pub(crate) version: i64,
}

/// A change of one key.
#[derive(Debug, PartialEq)]
pub(crate) struct KeyChange {
    /// Revision of the change.
    pub(crate) revision: Revision,
    /// True if the change deleted the key.
    pub(crate) tombstone: bool,
    /// State of the key after the change. After a deletion, only `key` and `mod_revision` are set.
    pub(crate) kv: mvccpb::KeyValue,
}

impl KeyChange {
    pub(super) fn deletion(revision: Revision, key: Bytes) -> KeyChange {
        let kv = mvccpb::KeyValue { key, mod_revision: revision.main, ..Default::default() };
        KeyChange { revision, tombstone: true, kv }
    }

    /// Appends the stored form of the change. For a deletion, only the key is stored.
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        let kv = KeyValueRef::from(&self.kv);
        if self.tombstone { KeyValueRef { key: kv.key, ..KeyValueRef::default() } } else { kv }.encode(out);
    }

    /// Returns the size that counts towards limits in bytes: key, value and a fixed overhead.
    pub(super) fn cost_bytes(&self) -> usize {
        const OVERHEAD_BYTES: usize = 64;
        self.kv.key.len() + self.kv.value.len() + OVERHEAD_BYTES
    }

    /// Returns the space that the change takes in the file.
    pub(super) fn effect(&self) -> Effect {
        let bytes = (self.kv.key.len() + self.kv.value.len()) as u64;
        if self.tombstone { Effect::of_tombstones(1, bytes) } else { Effect::of_put(bytes) }
    }
}

/// All changes of one main revision, in order of `sub`.
#[derive(Clone, Debug)]
pub(crate) struct ChangeSet {
    /// The main revision.
    pub(crate) revision: i64,
    /// The changes.
    pub(crate) changes: Arc<[Arc<KeyChange>]>,
}

const WIRE_VARINT: u64 = 0;
const WIRE_FIXED64: u64 = 1;
const WIRE_BYTES: u64 = 2;
const WIRE_FIXED32: u64 = 5;

const KEY_FIELD: u64 = 1;
const CREATE_REVISION_FIELD: u64 = 2;
const MOD_REVISION_FIELD: u64 = 3;
const VERSION_FIELD: u64 = 4;
const VALUE_FIELD: u64 = 5;
const LEASE_FIELD: u64 = 6;

fn decode_fields(mut rest: &[u8]) -> Result<KeyValueRef<'_>, &'static str> {
    let mut kv = KeyValueRef::default();
    while !rest.is_empty() {
        let tag = take_varint(&mut rest)?;
        let (field, wire) = (tag >> 3, tag & 7);
        if field == 0 || tag > u64::from(u32::MAX) {
            return Err("a field number is out of range");
        }
        match (field, wire) {
            (KEY_FIELD, WIRE_BYTES) => kv.key = take_bytes(&mut rest)?,
            (VALUE_FIELD, WIRE_BYTES) => kv.value = take_bytes(&mut rest)?,
            (CREATE_REVISION_FIELD, WIRE_VARINT) => kv.create_revision = take_int64(&mut rest)?,
            (MOD_REVISION_FIELD, WIRE_VARINT) => kv.mod_revision = take_int64(&mut rest)?,
            (VERSION_FIELD, WIRE_VARINT) => kv.version = take_int64(&mut rest)?,
            (LEASE_FIELD, WIRE_VARINT) => kv.lease = take_int64(&mut rest)?,
            (KEY_FIELD..=LEASE_FIELD, _) => return Err("a field has the wrong wire type"),
            (_, WIRE_VARINT) => _ = take_varint(&mut rest)?,
            (_, WIRE_FIXED64) => _ = take(&mut rest, 8)?,
            (_, WIRE_BYTES) => _ = take_bytes(&mut rest)?,
            (_, WIRE_FIXED32) => _ = take(&mut rest, 4)?,
            _ => return Err("a field has an unknown wire type"),
        }
    }
    Ok(kv)
}

/// Returns only the key of the pair stored at `revision`. Both etcd and this module write the key first, so a large
/// value is not even read.
pub(super) fn stored_key(revision: Revision, encoded: &[u8]) -> Result<&[u8], MvccError> {
    match encoded.strip_prefix(&[(KEY_FIELD << 3 | WIRE_BYTES) as u8]) {
        Some(mut rest) => {
            take_bytes(&mut rest).map_err(|what| MvccError::DamagedRecord { revision, what: what.to_owned() })
        }
        None => Ok(KeyValueRef::decode_at(revision, encoded)?.key),
    }
}

fn take<'a>(rest: &mut &'a [u8], length: u64) -> Result<&'a [u8], &'static str> {
    let length = usize::try_from(length).map_err(|_| "a length is out of range")?;
    let (taken, left) = rest.split_at_checked(length).ok_or("a field is cut short")?;
    *rest = left;
    Ok(taken)
}

fn take_bytes<'a>(rest: &mut &'a [u8]) -> Result<&'a [u8], &'static str> {
    let length = take_varint(rest)?;
    take(rest, length)
}

/// Reads an int64, which is stored as a varint of its two's complement.
fn take_int64(rest: &mut &[u8]) -> Result<i64, &'static str> {
    take_varint(rest).map(|raw| raw.cast_signed())
}

fn take_varint(rest: &mut &[u8]) -> Result<u64, &'static str> {
    let mut value = 0u64;
    for (at, &byte) in rest.iter().enumerate() {
        // The tenth byte holds the 64th bit and nothing else.
        if at == 9 && byte > 1 {
            return Err("a varint is too long");
        }
        value |= u64::from(byte & 0x7f) << (7 * at);
        if byte < 0x80 {
            *rest = &rest[at + 1..];
            return Ok(value);
        }
    }
    Err("a varint is cut short")
}

fn put_bytes(out: &mut Vec<u8>, field: u64, bytes: &[u8]) {
    if !bytes.is_empty() {
        put_varint(out, field << 3 | WIRE_BYTES);
        put_varint(out, bytes.len() as u64);
        out.extend_from_slice(bytes);
    }
}

fn put_int64(out: &mut Vec<u8>, field: u64, number: i64) {
    if number != 0 {
        put_varint(out, field << 3 | WIRE_VARINT);
        put_varint(out, number.cast_unsigned());
    }
}

fn varint_len(value: u64) -> usize {
    (64 - (value | 1).leading_zeros() as usize).div_ceil(7)
}

fn put_varint(out: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test that fails panics")]

    use proptest::prelude::*;
    use prost::Message;

    use super::*;

    fn decode(encoded: &[u8]) -> Result<KeyValueRef<'_>, MvccError> {
        KeyValueRef::decode_at(Revision::default(), encoded)
    }

    fn any_key_value() -> impl Strategy<Value = mvccpb::KeyValue> {
        let number = || prop_oneof![Just(0), Just(-1), 1i64..300, any::<i64>()];
        let bytes = || prop::collection::vec(any::<u8>(), 0..300).prop_map(Bytes::from);
        (bytes(), bytes(), [number(), number(), number(), number()]).prop_map(
            |(key, value, [create_revision, mod_revision, version, lease])| mvccpb::KeyValue {
                key,
                create_revision,
                mod_revision,
                version,
                value,
                lease,
            },
        )
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(256))]

        #[test]
        fn encodes_like_prost_and_decodes_its_own_output(kv in any_key_value()) {
            let mut encoded = Vec::new();
            KeyValueRef::from(&kv).encode(&mut encoded);
            prop_assert_eq!(&encoded, &kv.encode_to_vec());
            prop_assert_eq!(encoded.len(), KeyValueRef::from(&kv).encoded_len());
            prop_assert_eq!(decode(&encoded).unwrap().to_owned(), kv);
        }

        #[test]
        fn refuses_the_same_bytes_as_prost(
            bytes in prop::collection::vec(prop_oneof![0u8..0x40, any::<u8>()], 0..24),
        ) {
            // Protobuf groups are the exception: we refuse them, because no known writer uses them and skipping them
            // would need a recursion limit.
            let ours = decode(&bytes);
            match mvccpb::KeyValue::decode(bytes.as_slice()) {
                Ok(kv) => if let Ok(ours) = ours { prop_assert_eq!(ours.to_owned(), kv) },
                Err(_) => prop_assert!(ours.is_err()),
            }
        }
    }

    #[test]
    fn skips_unknown_fields() {
        // key "k"; field 9 varint; field 10 fixed64; field 11 bytes; field 12 fixed32; version 3.
        let encoded =
            b"\x0a\x01k\x48\x96\x01\x51\x01\x02\x03\x04\x05\x06\x07\x08\x5a\x02xy\x65\x01\x02\x03\x04\x20\x03";
        let kv = decode(encoded).unwrap();
        assert_eq!((kv.key, kv.version), (b"k".as_slice(), 3));
    }

    #[test]
    fn refuses_a_truncated_record() {
        let mut encoded = Vec::new();
        KeyValueRef { key: b"some key", ..Default::default() }.encode(&mut encoded);
        for length in 1..encoded.len() {
            assert!(matches!(decode(&encoded[..length]), Err(MvccError::DamagedRecord { .. })));
        }
        assert_eq!(decode(&encoded).unwrap(), KeyValueRef { key: b"some key", ..Default::default() });
    }
}
