//! Splits large responses of a watch into fragments while they arrive.
//!
//! One response can hold 1,000 revisions, and so more than a gigabyte. etcd can split it too, but needs quadratic time.

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use futures_util::StreamExt as _;
use http_body::Frame;
use http_body_util::{BodyStream, StreamBody};
use hyper::Response;
use tonic::{Status, body::Body};

use crate::{
    base::{memory::IMPORT_BYTES_MAX, proto::wire::field_length},
    net::without_status_details,
};

/// Size at which a fragment ends with its current event, in bytes.
const FRAGMENT_BYTES: usize = 256 << 10;
/// Size of the flag and the length before each gRPC message, in bytes.
const PREFIX_BYTES: usize = 5;
/// The encoding of `fragment: true`.
const IS_FRAGMENT: [u8; 2] = [7 << 3, 1];

pub(super) fn in_fragments(response: Response<Body>) -> Response<Body> {
    let mut splitter = Splitter::default();
    let split = move |frame: Result<Frame<Bytes>, Status>| match frame?.into_data() {
        Ok(data) => splitter.push(&data).map(Frame::data),
        Err(trailers) => Ok(trailers),
    };
    without_status_details(response).map(|body| Body::new(StreamBody::new(BodyStream::new(body).map(split))))
}

#[derive(Default)]
struct Splitter {
    input: BytesMut,
    /// Bytes of the current message that are not passed on yet; 0 between messages.
    remaining: usize,
    /// Length of the whole fields at the start of `input`.
    scanned: usize,
}

impl Splitter {
    /// Takes the next bytes of the stream. Returns whole gRPC messages.
    fn push(&mut self, data: &[u8]) -> Result<Bytes, Status> {
        self.input.extend_from_slice(data);
        let mut output = BytesMut::new();
        while self.remaining > 0 || self.input.len() >= PREFIX_BYTES {
            if self.remaining == 0 {
                if self.input.get_u8() != 0 {
                    return Err(Status::internal("etcd has sent a compressed message"));
                }
                self.remaining = self.input.get_u32() as usize;
            }
            let Some(length) = self.next_length() else { break };
            (self.remaining, self.scanned) = (self.remaining - length, 0);
            let suffix: &[u8] = if self.remaining > 0 { &IS_FRAGMENT } else { &[] };
            output.put_u8(0);
            output.put_u32((length + suffix.len()) as u32);
            output.put(self.input.split_to(length).chain(suffix));
        }
        if self.input.len() > IMPORT_BYTES_MAX {
            return Err(Status::internal("etcd has sent an event that is malformed or too large"));
        }
        Ok(output.freeze())
    }

    /// Returns the length of the next fragment if it has arrived.
    fn next_length(&mut self) -> Option<usize> {
        if self.input.len() >= self.remaining {
            return Some(self.remaining);
        }
        while self.scanned < FRAGMENT_BYTES {
            self.scanned += field_length(&self.input[self.scanned..])?;
        }
        Some(self.scanned)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use prost::Message as _;

    use super::*;
    use crate::base::proto::{
        etcdserverpb::WatchResponse,
        mvccpb::{Event, KeyValue},
    };

    #[test]
    fn fragments_are_small_and_add_up_to_the_responses() {
        let event =
            |n| Event { kv: Some(KeyValue { key: vec![7; n].into(), ..Default::default() }), ..Default::default() };
        let sent = [0, 1, 2_000, 3].map(|count| Vec::from_iter((0..count).map(event)));
        let mut stream = Vec::new();
        for events in sent.clone() {
            let message = WatchResponse { watch_id: events.len() as i64, events, ..Default::default() }.encode_to_vec();
            stream.extend([&[0][..], &(message.len() as u32).to_be_bytes(), &message].concat());
        }
        for chunk_bytes in [3, 1_000, 16_384] {
            let (mut splitter, mut received, mut open) = (Splitter::default(), Vec::new(), Vec::new());
            for mut output in stream.chunks(chunk_bytes).map(|chunk| splitter.push(chunk).unwrap()) {
                while output.has_remaining() {
                    let length = output.get_uint(PREFIX_BYTES) as usize;
                    assert!(length < FRAGMENT_BYTES + 20_000, "{length}");
                    let response = WatchResponse::decode(output.split_to(length)).unwrap();
                    open.extend(response.events);
                    received.extend((!response.fragment).then(|| std::mem::take(&mut open)));
                }
            }
            assert!(received == sent, "chunks of {chunk_bytes} bytes");
        }
    }

    proptest::proptest! {
        #[test]
        fn a_field_never_exceeds_its_input(bytes: Vec<u8>) {
            assert!(field_length(&bytes).is_none_or(|length| (1..=bytes.len()).contains(&length)));
        }
    }
}
