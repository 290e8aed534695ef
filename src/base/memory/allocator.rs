//! Adapts glibc's allocator to the limits of the process. Set the limits before any thread starts.

use std::{env, ffi::c_int};

use rustix::process::{Resource, getrlimit};

use super::system;

/// Address space that the process needs for each arena, in bytes. An arena itself reserves 64 MiB.
const LIMIT_BYTES_PER_ARENA: u64 = 512 << 20;
/// Size from which a freed block returns to the system at once, in bytes.
const THRESHOLD_BYTES: c_int = 128 << 10;
const SMALL_LIMIT_BYTES_MAX: u64 = 1 << 30;

/// Allows fewer arenas if the address space is limited. glibc otherwise creates an arena for each thread until the space
/// is used up, and the next large allocation ends the process.
pub(crate) fn limit_arenas() {
    if let Some(Ok(arenas)) =
        getrlimit(Resource::As).current.map(|bytes| c_int::try_from(bytes / LIMIT_BYTES_PER_ARENA))
    {
        set_default(libc::M_ARENA_MAX, arenas.max(1), "MALLOC_ARENA_MAX", "glibc.malloc.arena_max");
    }
}

/// Returns large blocks at once if the memory limit is small, and lets the threads share their small blocks. By default,
/// each thread keeps the blocks that it has freed, which the account does not count.
pub(crate) fn limit_kept_blocks() {
    if system::limit_bytes() <= SMALL_LIMIT_BYTES_MAX {
        set_default(libc::M_MMAP_THRESHOLD, THRESHOLD_BYTES, "MALLOC_MMAP_THRESHOLD_", "glibc.malloc.mmap_threshold");
        set_default(libc::M_ARENA_MAX, 1, "MALLOC_ARENA_MAX", "glibc.malloc.arena_max");
    }
}

/// Returns the free pages of all arenas to the system. Other threads cannot use an arena while it is searched.
#[allow(unsafe_code, reason = "malloc_trim has no safe wrapper")]
pub(crate) fn trim() {
    // SAFETY: `malloc_trim` takes only an integer, locks each arena, and changes no allocated block.
    unsafe { libc::malloc_trim(0) };
}

/// Sets a parameter, unless the user has set its variable or its tunable.
#[allow(unsafe_code, reason = "mallopt has no safe wrapper")]
fn set_default(parameter: c_int, value: c_int, variable: &str, tunable: &str) {
    if env::var_os(variable).is_none() && !env::var("GLIBC_TUNABLES").is_ok_and(|all| all.contains(tunable)) {
        // SAFETY: `mallopt` takes only integers, and these parameters affect only later allocations.
        unsafe { libc::mallopt(parameter, value) };
    }
}
