//! A view of the disk space that is reserved for the log.

use std::{panic::UnwindSafe, sync::Arc};

use crate::space::SpaceAccount;

/// The reserved disk space.
///
/// The log writes only to reserved space, so a full disk never interrupts a write. While the next segment cannot be
/// reserved, callers must keep the rest of the current one for commands that free space.
#[derive(Debug)]
pub struct Reserve(pub(super) Arc<SpaceAccount>);

// Released versions of this type have the trait.
impl UnwindSafe for Reserve {}

impl Reserve {
    /// Returns the error from reserving the next segment if the disk is full, else `None`.
    pub fn disk_full_reason(&self) -> Option<String> {
        self.0.log(|log| log.full_reason.clone())
    }

    /// Returns the free space in the current segment, in bytes.
    pub fn free_bytes(&self) -> u64 {
        self.0.log(|log| log.free_bytes)
    }
}
