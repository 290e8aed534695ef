//! Tables of everything that can limit a write. Each part of a request takes effect, or the request is refused.

mod plain;
mod rpc;
