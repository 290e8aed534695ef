//! The member as a part of its cluster: Raft, and the gate in front of it.

pub(crate) mod consensus;
pub(crate) mod node;
