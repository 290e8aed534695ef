//! The time and the author of each revision.

pub(super) mod pruning;
pub(super) mod spans;
pub(super) mod stamp_reader;
pub(super) mod stamps;
