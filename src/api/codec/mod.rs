//! Wire formats that several front ends share: the proto3 JSON mapping, range responses, content codings, and HTTP
//! responses.

pub(crate) mod compression;
pub(crate) mod headers;
pub(crate) mod mapping;
pub(crate) mod range_writer;
pub(crate) mod reply;
pub(crate) mod scalar;
pub(crate) mod scan;
pub(crate) mod shared_text;
pub(crate) mod split;
pub(crate) mod stream_messages;
#[cfg(test)]
mod tests;
pub(crate) mod watch_encoder;
pub(crate) mod write;
