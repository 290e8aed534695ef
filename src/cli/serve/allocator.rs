//! Adapts glibc's allocator to a small memory limit.

use std::{env, os::unix::process::CommandExt as _, process::Command};

use crate::memory::system;

/// Variable with the size from which a freed block returns to the system at once.
const THRESHOLD_VARIABLE: &str = "MALLOC_MMAP_THRESHOLD_";
const THRESHOLD_BYTES: u64 = 128 << 10;
const SMALL_LIMIT_BYTES_MAX: u64 = 1 << 30;

/// Starts the program again if its memory limit is small. By default, each thread keeps the large blocks that it has
/// freed, which no budget counts. glibc reads the variable only at the start of a program.
pub(in crate::cli) fn adapt_to_limit() {
    let is_decided = !cfg!(target_env = "gnu") || env::var_os(THRESHOLD_VARIABLE).is_some();
    if is_decided || system::limit_bytes() > SMALL_LIMIT_BYTES_MAX {
        return;
    }
    let mut arguments = env::args_os();
    if let (Ok(program), Some(name)) = (env::current_exe(), arguments.next()) {
        // The call returns only if it fails. The program then continues with the default.
        drop(
            Command::new(program)
                .arg0(name)
                .args(arguments)
                .env(THRESHOLD_VARIABLE, THRESHOLD_BYTES.to_string())
                .exec(),
        );
    }
}
