//! The parameters `decode` and `secrets`, which show values as objects of Kubernetes.
//!
//! Decoding runs on the blocking thread pool, after its memory is reserved.

use std::sync::Arc;

use bytes::Bytes;
use serde_json::json;

use super::{
    entry::{Values, write_stamped_entry},
    parameters::Parameters,
    problem::{Failure, bad_request, undecodable},
};
use crate::{
    api::{connection::connections::Connection, listen::panics::run_blocking, pipeline::call::Call},
    base::{
        error::ApiError,
        kubernetes::{self, DecodeOptions, Decoded, plain_bytes},
        proto::mvccpb::KeyValue,
    },
    store::mvcc::Stamp,
};

/// A decoded part of a watch ends when its text reaches this size, in bytes. The last message may exceed the limit.
pub(super) const PART_BYTES: usize = 256 << 10;
/// A batch ends when its inflated values reach this size, in bytes. The last value may exceed the limit.
const BATCH_BYTES: usize = 4 << 20;

/// Takes the parameters `decode` and `secrets`.
pub(super) fn requested(parameters: &mut Parameters, with_values: bool) -> Result<Values, Failure> {
    match (parameters.switch("decode", false)?, parameters.switch("secrets", false)?) {
        (false, false) => Ok(Values::raw_if(with_values)),
        (false, true) => Err(bad_request("?secrets shows the data of decoded Secrets. Use ?decode&secrets")),
        (true, _) if !with_values => Err(bad_request("Use either 'decode' or 'values=false'.")),
        (true, show_secrets) => Ok(Values::Decoded { show_secrets }),
    }
}

/// Returns the memory for writing one value with these [`plain_bytes`], in bytes. It includes a copy of the value,
/// which is inflated or is not an object.
pub(super) fn memory_bytes(value_bytes: usize) -> usize {
    kubernetes::memory_bytes_max(value_bytes).saturating_add(value_bytes)
}

/// The first entries of a list, which one task decodes. Few stored bytes can inflate to many, and a hidden Secret has
/// little text, so neither of these sizes limits the work.
pub(super) struct Batch {
    pub(super) entries: usize,
    pub(super) largest_bytes: usize,
}

impl Batch {
    /// Takes the [`plain_bytes`] of each entry.
    pub(super) fn of(sizes: impl Iterator<Item = usize>) -> Batch {
        let (mut batch, mut total_bytes) = (Batch { entries: 0, largest_bytes: 0 }, 0);
        for bytes in sizes {
            batch = Batch { entries: batch.entries + 1, largest_bytes: batch.largest_bytes.max(bytes) };
            total_bytes += bytes;
            if total_bytes >= BATCH_BYTES {
                break;
            }
        }
        batch
    }
}

/// Returns the body of the response for one key as JSON, or `None` if the response is the unchanged value.
pub(super) async fn key(
    call: &mut Call,
    kv: KeyValue,
    stamp: Option<Stamp>,
    show_secrets: bool,
    as_entry: bool,
) -> Result<Option<Vec<u8>>, Failure> {
    // Release first: requests that hold memory while they wait for more could deadlock.
    call.memory.release();
    call.memory.reserve(memory_bytes(plain_bytes(&kv.value))).await?;
    let text = run_blocking(move || Ok(key_text(&kv, stamp, show_secrets, as_entry))).await?;
    text.map_err(undecodable)
}

fn key_text(
    kv: &KeyValue,
    stamp: Option<Stamp>,
    show_secrets: bool,
    as_entry: bool,
) -> Result<Option<Vec<u8>>, String> {
    let mut text = Vec::new();
    if as_entry {
        write_stamped_entry(&mut text, kv.into(), Values::Decoded { show_secrets }, stamp);
    } else {
        let object = match kubernetes::decode(&kv.value, DecodeOptions { mod_revision: kv.mod_revision, show_secrets })
        {
            Ok(Decoded::Object(object)) => object,
            Ok(Decoded::Encrypted { provider }) => json!({"encrypted": provider, "bytes": kv.value.len()}),
            Ok(Decoded::Other) => return Ok(None),
            Err(error) => {
                let key = kv.key.escape_ascii();
                return Err(format!("'{key}' cannot be decoded: {error}. Without ?decode, you get its bytes."));
            }
        };
        text = object.to_string().into_bytes();
    }
    text.push(b'\n');
    Ok(Some(text))
}

/// Runs `write` for a part of a watch, whose largest message has `value_bytes` of values. Returns the text, which holds
/// its memory until it is dropped, and the result of `write`.
pub(super) async fn part(
    connection: &Arc<Connection>,
    value_bytes: usize,
    write: impl FnOnce(&Connection, &mut Vec<u8>) -> usize + Send + 'static,
) -> Result<(Bytes, usize), ApiError> {
    let mut memory = connection.account().take(memory_bytes(value_bytes).saturating_add(2 * PART_BYTES)).await?;
    let connection = Arc::clone(connection);
    run_blocking(move || {
        let mut text = Vec::new();
        let written = write(&connection, &mut text);
        Ok((memory.split(text.len()).attach_response(text, connection.account()), written))
    })
    .await
}
