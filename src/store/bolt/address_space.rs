//! Chooses the size of the memory map if the process has less address space than the options ask for.

use std::{io, os::fd::BorrowedFd};

use rustix::process::{Resource, getrlimit};

use super::map::Map;

/// A map takes at most `1 / LIMIT_DIVISOR` of the process's limit. A follower maps a snapshot beside its file, and the
/// heap and the stacks of threads need the rest.
const LIMIT_DIVISOR: u64 = 4;
/// Size below which a map is not reduced further, in bytes.
const REDUCED_BYTES_MIN: u64 = 16 << 20;

/// Maps a file with up to `wanted_bytes` of address space, and at least with its length. Returns the map, and the
/// length up to which the file can grow.
pub(super) fn map(file: BorrowedFd<'_>, wanted_bytes: u64, file_bytes: u64) -> io::Result<(Map, u64)> {
    fit(wanted_bytes, getrlimit(Resource::As).current, |bytes| Map::new(file, bytes, file_bytes))
}

fn fit<T>(wanted_bytes: u64, limit: Option<u64>, map: impl Fn(u64) -> io::Result<T>) -> io::Result<(T, u64)> {
    let mut bytes = limit.map_or(wanted_bytes, |limit| wanted_bytes.min(limit / LIMIT_DIVISOR));
    let mut has_failed = false;
    loop {
        match map(bytes) {
            Err(error) if error.kind() == io::ErrorKind::OutOfMemory && bytes > REDUCED_BYTES_MIN => has_failed = true,
            // The largest map that fits would leave too little for the rest of the process.
            Ok(_) if has_failed && bytes > REDUCED_BYTES_MIN => has_failed = false,
            mapped => return Ok((mapped?, bytes)),
        }
        bytes /= 2;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fitted(limit: Option<u64>, available: u64) -> Option<u64> {
        let map = |bytes| if bytes <= available { Ok(()) } else { Err(io::ErrorKind::OutOfMemory.into()) };
        fit(64 << 30, limit, map).ok().map(|((), bytes)| bytes)
    }

    #[test]
    fn the_map_leaves_address_space_for_the_rest_of_the_process() {
        assert_eq!(fitted(None, u64::MAX), Some(64 << 30));
        assert_eq!(fitted(Some(1 << 40), u64::MAX), Some(64 << 30));
        assert_eq!(fitted(Some(65 << 30), 65 << 30), Some(65 << 28));
        assert_eq!(fitted(None, 9 << 30), Some(4 << 30));
        assert_eq!(fitted(None, 1 << 20), None);
    }
}
