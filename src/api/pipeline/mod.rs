//! The life of a call and of a watch, for all front ends.
//!
//! A front end decodes a request, and encodes a response or an error. [`call`] does everything else, and hands a call
//! that outlasts its handler to [`stream`]. [`watch`] drives a watch, and [`range`] writes a range of any size.

mod admission;
pub(crate) mod call;
mod lag;
mod lookalikes;
pub(crate) mod messages;
pub(crate) mod range;
pub(crate) mod rpc;
pub(crate) mod stream;
pub(crate) mod stream_reader;
pub(crate) mod text;
mod waiting;
pub(crate) mod watch;
