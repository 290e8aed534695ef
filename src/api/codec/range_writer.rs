//! Writes the response to a range pair by pair, as JSON or as protobuf.

use std::fmt::Debug;

use base64_simd::STANDARD;
use prost::{Message, encoding::encode_varint, length_delimiter_len};

use super::{mapping::Value as _, write::Object};
use crate::{
    base::proto::etcdserverpb::{RangeResponse, ResponseHeader},
    store::mvcc::KeyValueRef,
};

/// Tag of the field `kvs` of a `RangeResponse`.
const PAIR_TAG: u8 = 2 << 3 | 2;
/// Initial capacity for a JSON response, in bytes.
pub(crate) const INITIAL_TEXT_BYTES: usize = 256;
/// Space for the field names, quotes and numbers around a pair. With it, the buffer grows at most once per pair.
const PAIR_FRAME_BYTES: usize = 192;

/// Format of a response that is not a `RangeResponse`.
pub(crate) trait ListFormat: Debug + Send + Sync {
    /// Writes a pair, with any separator or opening bracket that must precede it.
    fn pair(&mut self, out: &mut Vec<u8>, kv: KeyValueRef<'_>);

    /// Writes the end of the response. `count` is the number of keys in the range.
    fn end(&mut self, out: &mut Vec<u8>, count: i64);
}

#[derive(Debug)]
enum Format {
    Json,
    /// The header is written last, because a `RangeStream` sends it in its last response.
    Protobuf,
    List(Box<dyn ListFormat>),
}

/// A partly written response to a range request.
#[derive(Debug)]
pub(crate) struct RangeWriter {
    format: Format,
    header: ResponseHeader,
    out: Vec<u8>,
    pairs: usize,
    /// Bytes that [`take`](RangeWriter::take) has returned so far.
    taken_bytes: usize,
}

impl RangeWriter {
    /// Begins a JSON response.
    pub(crate) fn json(header: ResponseHeader) -> RangeWriter {
        let mut out = Vec::with_capacity(INITIAL_TEXT_BYTES);
        out.extend_from_slice(b"{\"header\":");
        header.write(&mut out);
        RangeWriter { format: Format::Json, header, out, pairs: 0, taken_bytes: 0 }
    }

    /// Begins a protobuf response.
    pub(crate) fn protobuf(header: ResponseHeader) -> RangeWriter {
        RangeWriter { format: Format::Protobuf, header, out: Vec::new(), pairs: 0, taken_bytes: 0 }
    }

    /// Begins a response in another format.
    pub(crate) fn list(header: ResponseHeader, format: Box<dyn ListFormat>) -> RangeWriter {
        RangeWriter { format: Format::List(format), header, out: Vec::new(), pairs: 0, taken_bytes: 0 }
    }

    pub(crate) fn header(&self) -> ResponseHeader {
        self.header
    }

    /// Appends a pair.
    pub(crate) fn pair(&mut self, kv: KeyValueRef<'_>) {
        match &mut self.format {
            Format::Json => {
                self.out.extend_from_slice(if self.pairs == 0 { b",\"kvs\":[" } else { b"," });
                write_pair(&mut self.out, kv);
            }
            Format::Protobuf => {
                let pair_bytes = kv.encoded_len();
                self.out.reserve(PAIR_FRAME_BYTES + pair_bytes);
                self.out.push(PAIR_TAG);
                encode_varint(pair_bytes as u64, &mut self.out);
                kv.encode(&mut self.out);
            }
            Format::List(format) => format.pair(&mut self.out, kv),
        }
        self.pairs += 1;
    }

    /// Returns the number of bytes that were written and not taken yet.
    pub(crate) fn len(&self) -> usize {
        self.out.len()
    }

    /// Returns the average size of a pair so far, in bytes, or `None` before the first.
    pub(crate) fn pair_bytes(&self) -> Option<usize> {
        (self.taken_bytes + self.out.len()).checked_div(self.pairs)
    }

    /// Takes the bytes that were written so far, to send them before the rest.
    pub(crate) fn take(&mut self) -> Vec<u8> {
        self.taken_bytes = self.taken_bytes.saturating_add(self.out.len());
        std::mem::take(&mut self.out)
    }

    /// Allocates memory for the next part: `bytes_expected`, and some more because the last pair can exceed this size.
    pub(crate) fn reserve(&mut self, bytes_expected: usize) {
        self.out.reserve(bytes_expected.saturating_add(self.pair_bytes().unwrap_or(0).saturating_mul(2)));
    }

    /// Ends the response with the fields that are known only after the last pair. Only JSON responses contain
    /// `next_page`.
    pub(crate) fn end(&mut self, more: bool, count: i64, next_page: &str) -> Vec<u8> {
        match &mut self.format {
            Format::Json => {
                if self.pairs > 0 {
                    self.out.push(b']');
                }
                let mut object = Object::resume(&mut self.out);
                object.value("more", &more);
                object.value("count", &count);
                object.string("continue", next_page);
                object.end();
            }
            Format::Protobuf => {
                let end = end_of_response(self.header, more, count);
                self.out.reserve(end.encoded_len());
                end.encode_raw(&mut self.out);
            }
            Format::List(format) => format.end(&mut self.out, count),
        }
        std::mem::take(&mut self.out)
    }
}

fn write_pair(out: &mut Vec<u8>, kv: KeyValueRef<'_>) {
    out.reserve(PAIR_FRAME_BYTES + (kv.key.len() + kv.value.len()) / 3 * 4);
    if kv.key.is_empty() || kv.create_revision == 0 || kv.mod_revision == 0 || kv.version == 0 || kv.value.is_empty() {
        return write_sparse_pair(out, kv);
    }
    // Fast path: nearly all pairs have all of these fields.
    out.extend_from_slice(br#"{"key":""#);
    STANDARD.encode_append(kv.key, out);
    let mut digits = itoa::Buffer::new();
    out.extend_from_slice(br#"","create_revision":""#);
    out.extend_from_slice(digits.format(kv.create_revision).as_bytes());
    out.extend_from_slice(br#"","mod_revision":""#);
    out.extend_from_slice(digits.format(kv.mod_revision).as_bytes());
    out.extend_from_slice(br#"","version":""#);
    out.extend_from_slice(digits.format(kv.version).as_bytes());
    out.extend_from_slice(br#"","value":""#);
    STANDARD.encode_append(kv.value, out);
    if kv.lease != 0 {
        out.extend_from_slice(br#"","lease":""#);
        out.extend_from_slice(digits.format(kv.lease).as_bytes());
    }
    out.extend_from_slice(br#""}"#);
}

/// Writes a pair without its empty fields.
fn write_sparse_pair(out: &mut Vec<u8>, kv: KeyValueRef<'_>) {
    let mut object = Object::begin(out);
    object.bytes("key", kv.key);
    object.value("create_revision", &kv.create_revision);
    object.value("mod_revision", &kv.mod_revision);
    object.value("version", &kv.version);
    object.bytes("value", kv.value);
    object.value("lease", &kv.lease);
    object.end();
}

/// Returns the fields after the pairs of a protobuf response.
fn end_of_response(header: ResponseHeader, more: bool, count: i64) -> RangeResponse {
    RangeResponse { header: Some(header), more, count, ..Default::default() }
}

/// Adds up the size of a protobuf response before it is written, in bytes.
#[derive(Debug, Default)]
pub(crate) struct ResponseSize(usize);

impl ResponseSize {
    pub(crate) fn add_pair(&mut self, pair_bytes: usize) {
        self.0 += 1 + length_delimiter_len(pair_bytes) + pair_bytes;
    }

    /// Returns the size of the whole response.
    pub(crate) fn end(self, header: ResponseHeader, more: bool, count: i64) -> usize {
        self.0 + end_of_response(header, more, count).encoded_len()
    }
}
