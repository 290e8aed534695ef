//! JSON readers and writers for the benchmark in `benches/instructions`.

use super::{
    codec::range_writer::RangeWriter,
    codec::{
        mapping::{self, Value as _},
        stream_messages,
    },
};
use crate::{
    base::{
        error::ApiError,
        proto::{etcdserverpb as pb, mvccpb},
    },
    store::mvcc::KeyValueRef,
};

/// Reads a put.
///
/// # Errors
/// The text is malformed.
pub(crate) fn read_put(text: &[u8]) -> Result<pb::PutRequest, ApiError> {
    mapping::read(text)
}

/// Reads a range.
///
/// # Errors
/// The text is malformed.
pub(crate) fn read_range(text: &[u8]) -> Result<pb::RangeRequest, ApiError> {
    mapping::read(text)
}

/// Reads a txn.
///
/// # Errors
/// The text is malformed.
pub(crate) fn read_txn(text: &[u8]) -> Result<pb::TxnRequest, ApiError> {
    mapping::read(text)
}

/// Writes the response to a range, pair by pair.
pub(crate) fn write_range<'a>(
    header: &pb::ResponseHeader,
    pairs: impl ExactSizeIterator<Item = KeyValueRef<'a>>,
) -> Vec<u8> {
    let count = i64::try_from(pairs.len()).unwrap_or(i64::MAX);
    let mut writer = RangeWriter::json(*header);
    pairs.for_each(|pair| writer.pair(pair));
    writer.end(false, count, "")
}

/// Writes a watch response up to the end of its only event.
pub(crate) fn write_event(response: &pb::WatchResponse, kv: &mvccpb::KeyValue) -> Vec<u8> {
    let mut out = stream_messages::events_head(response, 0);
    mvccpb::Event { kv: Some(kv.clone()), ..mvccpb::Event::default() }.write(&mut out);
    out
}
