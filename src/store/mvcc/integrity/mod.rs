//! Checksums and hashes, which find damage in the file and differences between members.

pub(super) mod checksum;
pub(super) mod digest;
pub(super) mod faults;
pub(super) mod hash;
pub(super) mod last_changes;
pub(super) mod scrub;
pub(super) mod stored_sums;
pub(super) mod verify;
