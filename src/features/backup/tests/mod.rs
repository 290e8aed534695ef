//! Tests of the format and of restores, with a real store and a bucket in memory.

#![allow(clippy::unwrap_used, reason = "tests")]

mod directory;
pub(crate) mod faulty_store;
mod restores;
pub(crate) mod state;
mod texts;
