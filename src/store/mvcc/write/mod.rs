//! Changes of keys and of the revision. Only the apply loop makes them.

pub(super) mod import;
pub(super) mod jumping;
pub(super) mod txn;
