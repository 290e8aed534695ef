//! Reads request bodies, with limits on their size, their memory and the time that they take.

use std::{fmt::Display, time::Duration};

use bytes::Bytes;
use futures_util::FutureExt as _;
use http_body::Body;
use http_body_util::BodyExt as _;
use prost::Message;
use tokio::time::{Instant, timeout_at};

use crate::{
    api::listen::budget::Memory,
    base::{
        error::ApiError,
        memory::{COPY_BYTES_MAX, COPY_KEYS_MAX, SMALL_HTTP2_BYTES_MAX},
    },
    store::apply::validate::TXN_DEPTH_MAX,
};

/// Bytes that a message may have in addition to the largest proposal. Same as in etcd.
const MESSAGE_OVERHEAD_BYTES: usize = 512 * 1024;
/// Bytes that a JSON text may have in addition to the largest message in base64.
const TEXT_OVERHEAD_BYTES: usize = 64 * 1024;
/// Maximum number of bytes that are read and discarded from a body that is too large. Many clients read the response
/// only after they have sent the whole body.
const REFUSED_BODY_READ_BYTES_MAX: usize = 64 * 1024 * 1024;
const REFUSED_BODY_READ_MAX: Duration = Duration::from_secs(10);
/// Longest time for receiving a request's body.
pub(crate) const BODY_READ_MAX: Duration = Duration::from_secs(60);
/// Memory that a large request needs until its response begins, per byte of its body: the text, the message, and the
/// log entry.
pub(crate) const MEMORY_PER_BODY_BYTE: usize = 4;
/// Number of lists in a txn: one for compares and two for operations.
const LISTS_PER_TXN: usize = 3;
/// Lower bound for `items_max`, regardless of `--max-txn-ops`.
const ITEMS_MIN: usize = 1024;

/// Limits on requests.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    /// Value of `--max-request-bytes`.
    request_bytes_max: usize,
    /// Value of `--max-txn-ops`.
    txn_ops_max: usize,
    /// Largest encoded message, in bytes.
    pub(crate) message_bytes_max: usize,
    /// Largest JSON text, in bytes.
    pub(crate) text_bytes_max: usize,
    /// Maximum total number of list items in a request. A decoded item is far larger than its encoding.
    pub(crate) items_max: usize,
}

impl Limits {
    /// Derives the limits from `--max-request-bytes` and `--max-txn-ops`.
    pub(crate) fn new(request_bytes_max: usize, txn_ops_max: usize) -> Limits {
        let message_bytes_max = request_bytes_max.saturating_add(MESSAGE_OVERHEAD_BYTES);
        let text_bytes_max = (message_bytes_max / 3).saturating_mul(4).saturating_add(TEXT_OVERHEAD_BYTES);
        let items_max = txn_ops_max.saturating_mul(LISTS_PER_TXN).max(ITEMS_MIN);
        Limits { request_bytes_max, txn_ops_max, message_bytes_max, text_bytes_max, items_max }
    }

    /// Returns the limit and the flag behind an error whose text names neither.
    pub(crate) fn advice(&self, error: &ApiError) -> Option<String> {
        match error {
            ApiError::MessageTooLarge { max, .. } if *max < self.message_bytes_max as u64 => None,
            ApiError::RequestTooLarge | ApiError::MessageTooLarge { .. } => Some(format!(
                "a request may have {} bytes (--max-request-bytes): send less data, or raise the limit",
                self.request_bytes_max
            )),
            ApiError::TooManyOps => Some(format!(
                "a txn may have {} conditions or operations, with all nested ones (--max-txn-ops), and {TXN_DEPTH_MAX} levels: \
                 split it, or raise the limit",
                self.txn_ops_max
            )),
            ApiError::CopyTooLarge { .. } => Some(format!(
                "one revision may have {COPY_KEYS_MAX} keys and {COPY_BYTES_MAX} bytes, so take the subfolders one by one"
            )),
            ApiError::LeaseTtlTooLarge => Some("a TTL may have 9000000000 seconds: use a shorter one, or none".into()),
            _ => None,
        }
    }

    /// Returns an error if the encoded message is too large. A message is never larger than its text, so small texts
    /// need no check.
    pub(crate) fn check_message(&self, text: &[u8], message: &impl Message) -> Result<(), ApiError> {
        if text.len() <= self.message_bytes_max {
            return Ok(());
        }
        let received = message.encoded_len();
        if received <= self.message_bytes_max { Ok(()) } else { Err(self.too_large(received as u64)) }
    }

    fn too_large(&self, received: u64) -> ApiError {
        ApiError::MessageTooLarge { received, max: self.message_bytes_max as u64 }
    }

    /// Reads a whole body. A body that arrives in one piece is not copied. `asks_first` is true if the client waits for
    /// `100 Continue` before it sends the body. A body that is too large is then refused before the client sends it.
    pub(crate) async fn read_body<B>(
        &self,
        mut body: B,
        asks_first: bool,
        memory: &mut Memory,
    ) -> Result<Bytes, ApiError>
    where
        B: Body<Data = Bytes, Error: Display> + Unpin,
    {
        let mut deadline = None;
        let text_bytes_max = self.text_bytes_max as u64;
        let announced = body.size_hint().lower();
        if announced > text_bytes_max {
            if !asks_first {
                Box::pin(drain(&mut body)).await;
            }
            return Err(self.too_large(announced));
        }
        if memory.counts_body(announced as usize) {
            reserve(memory, announced as usize).await?;
        }
        let mut first = Bytes::new();
        let mut joined = Vec::new();
        while let Some(data) = next_piece(&mut body, &mut deadline).await? {
            let received = first.len() + joined.len() + data.len();
            if received as u64 > text_bytes_max {
                Box::pin(drain(&mut body)).await;
                return Err(self.too_large(received as u64));
            }
            if received.saturating_mul(MEMORY_PER_BODY_BYTE) > memory.bytes() && memory.counts_body(received) {
                // The length was not announced.
                reserve(memory, received.saturating_mul(2).min(self.text_bytes_max)).await?;
            }
            if first.is_empty() && joined.is_empty() {
                first = data;
            } else {
                if joined.is_empty() {
                    joined.reserve((announced as usize).max(first.len() + data.len()));
                    joined.extend_from_slice(&first);
                    first = Bytes::new();
                }
                joined.extend_from_slice(&data);
            }
        }
        memory.set_held_by_client(false);
        Ok(if joined.is_empty() { first } else { joined.into() })
    }
}

/// Reserves memory for a body of `body_bytes`, and marks it as held by the client.
async fn reserve(memory: &mut Memory, body_bytes: usize) -> Result<(), ApiError> {
    memory.reserve_for_body(body_bytes, body_bytes.saturating_mul(MEMORY_PER_BODY_BYTE)).await?;
    memory.set_held_by_client(true);
    Ok(())
}

/// Reserves memory for a gRPC message, unless it is small.
pub(crate) async fn reserve_message(memory: &mut Memory, message_bytes: usize) -> Result<(), ApiError> {
    if message_bytes <= SMALL_HTTP2_BYTES_MAX {
        return Ok(());
    }
    memory.reserve_for_body(message_bytes, message_bytes.saturating_mul(MEMORY_PER_BODY_BYTE)).await
}

/// Returns the next part of a body. If `deadline` is `None`, the first wait sets it.
pub(crate) async fn next_piece<B>(body: &mut B, deadline: &mut Option<Instant>) -> Result<Option<Bytes>, ApiError>
where
    B: Body<Data = Bytes, Error: Display> + Unpin,
{
    loop {
        if body.is_end_stream() {
            return Ok(None);
        }
        // A small body usually arrives with its headers, and then needs no timer.
        let frame = match body.frame().now_or_never() {
            Some(frame) => Ok(frame),
            None => timeout_at(*deadline.get_or_insert_with(|| Instant::now() + BODY_READ_MAX), body.frame()).await,
        };
        let frame = match frame {
            Ok(Some(Ok(frame))) => frame,
            Ok(Some(Err(error))) => return Err(ApiError::Malformed(format!("malformed request: {error}"))),
            Ok(None) => return Ok(None),
            Err(_) => return Err(ApiError::DeadlineExceeded),
        };
        if let Ok(data) = frame.into_data() {
            return Ok(Some(data));
        }
    }
}

/// Reads and discards the rest of a body, up to a limit. A client that is still sending would not read the response.
async fn drain<B>(body: &mut B)
where
    B: Body<Data = Bytes, Error: Display> + Unpin,
{
    let mut deadline = Some(Instant::now() + REFUSED_BODY_READ_MAX);
    let mut read = 0;
    while read < REFUSED_BODY_READ_BYTES_MAX
        && let Ok(Some(data)) = next_piece(body, &mut deadline).await
    {
        read += data.len();
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use futures_util::stream;
    use http_body::Frame;
    use http_body_util::StreamBody;

    use super::*;
    use crate::api::listen::{
        budget::{Account, Budget},
        control::ConnectionControl,
    };

    /// An idle timeout would not end this request, because one byte arrives every second.
    #[tokio::test(start_paused = true)]
    async fn limits_the_time_for_a_body() {
        crate::base::clock::watchdog::arm();
        let slow = stream::unfold((), async |()| {
            tokio::time::sleep(Duration::from_secs(1)).await;
            Some((Ok::<_, std::io::Error>(Frame::data(Bytes::from_static(b" "))), ()))
        });
        let account = Account::new(Budget::new(1 << 20), ConnectionControl::default());
        let begun = Instant::now();
        let limits = Limits::new(1_572_864, 128);
        let read = limits.read_body(StreamBody::new(Box::pin(slow)), false, &mut Memory::new(&account)).await;
        assert_eq!(read, Err(ApiError::DeadlineExceeded));
        assert_eq!(begun.elapsed().as_secs(), BODY_READ_MAX.as_secs());
    }

    #[test]
    fn the_text_limit_leaves_room_for_the_largest_message_in_base64() {
        let limits = Limits::new(1_572_864, 128);
        assert_eq!(limits.message_bytes_max, 2_097_152);
        assert!(limits.text_bytes_max > 2_097_152 / 3 * 4);
    }
}
