//! Frames for the frequent messages between members: a length of four bytes, and a [`Frame`].
//!
//! The caller sends a preface and its envelope, and the receiver accepts both with an empty frame. A proxy takes the
//! preface for broken HTTP/2, and closes the connection. The caller then uses gRPC.

use std::io;

use bytes::{BufMut as _, BytesMut};
use prost::Message as _;
use tokio_util::codec::{Decoder, Encoder, LengthDelimitedCodec};

pub(super) use crate::base::proto::peerpb::{Appended, EntrySample, Frame, Hint, frame::Content};
use crate::cluster::consensus::CONTROL_BYTES_MAX;

/// First bytes of a connection. They are as long as those of HTTP/2.
pub(super) type Preface = [u8; 24];
pub(super) const CONTROL_PREFACE: Preface = *b"revgate/1 control   \r\n\r\n";
pub(super) const LOG_PREFACE: Preface = *b"revgate/1 log       \r\n\r\n";
/// For large forwarded batches, which would delay heartbeats. Release 1.2 closes such a connection, as a proxy does.
pub(super) const FORWARD_PREFACE: Preface = *b"revgate/1 forward   \r\n\r\n";

/// Maximum size of a frame without log entries, in bytes.
const SMALL_FRAME_BYTES_MAX: usize = 2 * CONTROL_BYTES_MAX;
/// Maximum number of calls in progress on one connection.
pub(super) const CALLS_MAX: usize = 1024;

impl Frame {
    pub(super) fn new(call: u64, content: Content) -> Frame {
        Frame { call, envelope: None, content: Some(content), samples: Vec::new() }
    }
}

pub(super) struct FrameCodec(pub(super) LengthDelimitedCodec);

impl Default for FrameCodec {
    fn default() -> FrameCodec {
        FrameCodec(LengthDelimitedCodec::builder().max_frame_length(SMALL_FRAME_BYTES_MAX).new_codec())
    }
}

impl Decoder for FrameCodec {
    type Item = Frame;
    type Error = io::Error;

    fn decode(&mut self, buffer: &mut BytesMut) -> io::Result<Option<Frame>> {
        Ok(self.0.decode(buffer)?.map(|bytes| Frame::decode(bytes.freeze())).transpose()?)
    }
}

impl Encoder<Frame> for FrameCodec {
    type Error = io::Error;

    fn encode(&mut self, frame: Frame, buffer: &mut BytesMut) -> io::Result<()> {
        // The codec of the library would copy the entries once more.
        buffer.put_u32(frame.encoded_len().try_into().map_err(io::Error::other)?);
        Ok(frame.encode(buffer)?)
    }
}

/// Decodes any bytes, and checks that each frame survives its encoding.
#[cfg(any(test, fuzzing))]
pub(in crate::api) fn fuzz(data: &[u8]) {
    let (mut codec, mut buffer) = (FrameCodec::default(), BytesMut::from(data));
    while let Ok(Some(frame)) = codec.decode(&mut buffer) {
        assert_eq!(Frame::decode(&*frame.encode_to_vec()).ok(), Some(frame));
    }
    assert!(buffer.capacity() <= 2 * (data.len() + SMALL_FRAME_BYTES_MAX));
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_claimed_length_takes_no_memory() {
        super::fuzz(b"\0\0\0\x02\x30\x07\x10\0\0\0");
    }
}
