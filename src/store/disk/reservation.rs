//! Detects file systems on which allocated space does not guarantee that a later write succeeds.

use std::{io, os::fd::BorrowedFd};

use rustix::io::retry_on_intr;

use super::file_system::File;

/// Magic numbers of the file systems that always write every change to new blocks, with their names.
const COPY_ON_WRITE: [(u32, &str); 2] = [(0x2fc1_2fc1, "ZFS"), (0xca45_1a4e, "bcachefs")];

/// Returns the reason why the file system of a file cannot reserve space, or `None` if it can. The file must be
/// writable and not empty. Its content does not change.
pub(crate) fn reservation_limit(file: &dyn File) -> Option<String> {
    reason(file_system_type(file.descriptor()), || file.allocate(0, 1))
}

/// Returns the magic number of the file system of a file.
pub(super) fn file_system_type(file: BorrowedFd<'_>) -> Option<u32> {
    // The type of the field depends on the platform. All magic numbers have 32 bits.
    retry_on_intr(|| rustix::fs::fstatfs(file)).ok().map(|statistics| statistics.f_type as u32)
}

fn reason(magic: Option<u32>, allocate: impl FnOnce() -> io::Result<()>) -> Option<String> {
    if let Some((_, name)) = COPY_ON_WRITE.iter().find(|(known, _)| Some(*known) == magic) {
        return Some(format!("{name} writes every change to new blocks"));
    }
    allocate()
        .is_err_and(|error| error.kind() == io::ErrorKind::Unsupported)
        .then(|| "fallocate is not supported".into())
}

#[cfg(test)]
mod tests {
    use super::*;

    const EXT4: u32 = 0xef53;

    #[test]
    fn names_file_systems_that_cannot_reserve_space() {
        for (magic, name) in [(0x2fc1_2fc1, "ZFS"), (0xca45_1a4e, "bcachefs")] {
            assert!(reason(Some(magic), || Ok(())).is_some_and(|reason| reason.starts_with(name)));
        }
        let unsupported = || Err(rustix::io::Errno::OPNOTSUPP.into());
        assert_eq!(reason(None, unsupported).as_deref(), Some("fallocate is not supported"));
        assert_eq!(reason(Some(EXT4), || Ok(())), None);
        assert_eq!(reason(Some(EXT4), || Err(io::ErrorKind::StorageFull.into())), None);
    }
}
