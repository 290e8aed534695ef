//! The stored form of idempotency records.
//!
//! A row has the records that expire in the same second, up to a size. Its key is that second and a number, both as 4
//! bytes in big-endian order. Its value is the records, and a CRC-32C of the key and the records. A record is an id, a
//! fingerprint of 8 bytes, and a `Receipt` with its length.

use bytes::Bytes;
use prost::Message as _;

use crate::{
    base::proto::{revgatepb::Receipt, wire},
    store::mvcc::{BucketWrite, buckets},
};

/// The halves of the id in `Idempotency`, in big-endian order.
pub(super) type Id = [u8; 16];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct RowKey {
    /// Cluster time from which the records may be removed.
    pub(super) expiry_secs: u32,
    pub(super) number: u32,
}

impl RowKey {
    pub(super) fn encode(self) -> [u8; 8] {
        (u64::from(self.expiry_secs) << 32 | u64::from(self.number)).to_be_bytes()
    }

    /// Returns the write that stores a row, or without content deletes it.
    pub(super) fn write(self, content: Option<&[u8]>) -> BucketWrite {
        let key = self.encode();
        let value = content.map(|content| [content, &checksum(&key, content)].concat().into());
        BucketWrite { bucket: buckets::IDEMPOTENCY, key: Bytes::copy_from_slice(&key), value }
    }
}

pub(super) struct Record<'a> {
    pub(super) id: Id,
    pub(super) fingerprint: u64,
    pub(super) receipt: &'a [u8],
    /// Size of the whole record in its row.
    pub(super) bytes: usize,
}

fn checksum(key: &[u8], content: &[u8]) -> [u8; 4] {
    crc32c::crc32c_append(crc32c::crc32c(key), content).to_be_bytes()
}

/// Returns the key and the content of a stored row. The error describes its damage.
pub(super) fn decode<'a>(key: &[u8], value: &'a [u8]) -> Result<(RowKey, &'a [u8]), String> {
    let damaged = || format!("the idempotency records {} do not match their checksum", key.escape_ascii());
    let (content, stored) = value.split_last_chunk().ok_or_else(damaged)?;
    match key.as_chunks() {
        ([expiry_secs, number], []) if *stored == checksum(key, content) => {
            Ok((RowKey { expiry_secs: u32::from_be_bytes(*expiry_secs), number: u32::from_be_bytes(*number) }, content))
        }
        _ => Err(damaged()),
    }
}

/// Appends a record to a row. Returns its size in bytes.
pub(super) fn append(row: &mut Vec<u8>, id: Id, fingerprint: u64, receipt: &Receipt) -> usize {
    let before = row.len();
    row.extend_from_slice(&id);
    row.extend_from_slice(&fingerprint.to_be_bytes());
    receipt.encode_length_delimited(row).expect("a vector grows as needed");
    row.len() - before
}

/// Returns the records of a row.
pub(super) fn records(mut row: &[u8]) -> impl Iterator<Item = Record<'_>> {
    std::iter::from_fn(move || {
        let (id, rest) = row.split_first_chunk()?;
        let (fingerprint, rest) = rest.split_first_chunk()?;
        let (receipt, rest) = wire::split_delimited(rest)?;
        let bytes = row.len() - rest.len();
        row = rest;
        Some(Record { id: *id, fingerprint: u64::from_be_bytes(*fingerprint), receipt, bytes })
    })
}
