//! The initial state of a watch, which is read and sent in parts.

use std::ops::ControlFlow;

use bytes::Bytes;

use super::{
    changes::WatchedKeys,
    decode::{self, Batch, PART_BYTES},
    entry::Values,
};
use crate::{
    api::{listen::budget::Grant, pipeline::watch::Watcher},
    base::{
        error::ApiError,
        kubernetes::plain_bytes,
        proto::{etcdserverpb::RangeRequest, mvccpb::KeyValue},
    },
    service::{Count, read_error},
};

/// Number of keys that are read at a time.
const PART_KEYS: i64 = 100;
/// A part ends when its keys and values reach this size, in bytes.
const STORED_PART_BYTES: usize = 256 << 10;

/// A part that is written.
pub(super) struct Part {
    pub(super) revision: i64,
    /// The key after which the next part begins, or `None` if the part has found no key.
    pub(super) last_key: Option<Bytes>,
    /// Memory for the text, unless it is small.
    pub(super) memory: Option<Grant>,
}

/// Appends the keys from `next_key` on to `text`. The revision 0 selects the current one.
pub(super) async fn write_part(
    keys: &WatchedKeys,
    text: &mut Vec<u8>,
    revision: i64,
    next_key: Bytes,
) -> Result<Part, ApiError> {
    let (account, earlier_bytes) = (keys.watcher.connection.long_answers(), text.len());
    let mut reserved = None;
    let (mut part, undecoded) = loop {
        let (mut part, undecoded) = read(keys, text, revision, next_key.clone()).await?;
        let bytes = text.len() + undecoded.iter().map(|kv| kv.key.len() + kv.value.len()).sum::<usize>();
        if bytes <= keys.watcher.uncounted_bytes_max {
            break (part, undecoded);
        }
        part.memory = reserved.take().or_else(|| account.try_take(bytes));
        if part.memory.is_some() {
            break (part, undecoded);
        }
        // The size of a part is known only once it is read. It must not stay in memory during the wait.
        drop(undecoded);
        text.truncate(earlier_bytes);
        text.shrink_to_fit();
        reserved = Some(account.take(bytes).await?);
    };
    if !undecoded.is_empty() {
        part.last_key = write_decoded(keys, text, undecoded).await?;
    }
    Ok(part)
}

/// Reads a part, and writes it unless its values must be decoded. Returns such pairs.
async fn read(
    keys: &WatchedKeys,
    text: &mut Vec<u8>,
    revision: i64,
    next_key: Bytes,
) -> Result<(Part, Vec<KeyValue>), ApiError> {
    let request = RangeRequest {
        key: next_key,
        range_end: keys.range_end.clone(),
        revision,
        limit: PART_KEYS,
        serializable: keys.is_stale,
        keys_only: keys.writer.values == Values::Omitted,
        ..Default::default()
    };
    let Watcher { connection, caller, .. } = &keys.watcher;
    let mut read = connection.api().services.kv.open_range(caller, &request, keys.filter(), Count::Omitted).await?;
    let (mut last_key, mut bytes, mut undecoded) = (None, 0, Vec::new());
    read.cursor
        .next_chunk_while(PART_KEYS as usize, &mut |kv| {
            if keys.writer.values.are_decoded() {
                undecoded.push(kv.to_owned());
            } else {
                keys.writer.initial(text, kv);
            }
            last_key = Some(Bytes::copy_from_slice(kv.key));
            bytes += kv.key.len() + kv.value.len();
            if bytes < STORED_PART_BYTES { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })
        .map_err(read_error)?;
    // A page can end without a key, if its patterns have skipped too many.
    let last_key = read.cursor.page_end().map(Bytes::copy_from_slice).or(last_key);
    Ok((Part { revision: read.cursor.revision(), last_key, memory: None }, undecoded))
}

/// Decodes as many pairs as fit into a part. Returns the key of the last one.
async fn write_decoded(
    keys: &WatchedKeys,
    text: &mut Vec<u8>,
    mut pairs: Vec<KeyValue>,
) -> Result<Option<Bytes>, ApiError> {
    let Batch { entries, largest_bytes } = Batch::of(pairs.iter().map(|kv| plain_bytes(&kv.value)));
    pairs.truncate(entries);
    let (mut names, writer) = (Vec::from_iter(pairs.iter().map(|kv| kv.key.clone())), keys.writer);
    let (decoded, written) = decode::part(&keys.watcher.connection, largest_bytes, move |_, out| {
        for (position, kv) in pairs.iter().enumerate() {
            if out.len() >= PART_BYTES {
                return position;
            }
            writer.initial(out, kv.into());
        }
        pairs.len()
    })
    .await?;
    text.extend_from_slice(&decoded);
    names.truncate(written);
    Ok(names.pop())
}
