//! What the continuous backup reads from the store.

pub(super) mod batches;
pub(super) mod journal;
pub(super) mod tables;
