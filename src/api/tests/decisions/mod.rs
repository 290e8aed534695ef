//! Decisions about everything that can limit a write: it takes effect, or the request is refused.

mod plain;
