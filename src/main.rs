//! The `revgate` binary.

use std::{
    env,
    os::unix::process::CommandExt as _,
    process::{Command, ExitCode},
};

use rustix::process::{Resource, getrlimit};

/// Variable that limits the number of arenas of glibc's allocator.
const ARENAS_VARIABLE: &str = "MALLOC_ARENA_MAX";
/// Address space that the process needs for each arena, in bytes. An arena itself reserves 64 MiB.
const LIMIT_BYTES_PER_ARENA: u64 = 512 << 20;

fn main() -> ExitCode {
    limit_arenas();
    revgate::cli::run()
}

/// Starts the program again with fewer arenas if its address space is limited. glibc otherwise creates an arena for each
/// thread until the space is used up, and the next large allocation ends the process. It reads the variable only at the
/// start of a program.
fn limit_arenas() {
    if !cfg!(target_env = "gnu") || env::var_os(ARENAS_VARIABLE).is_some() {
        return;
    }
    let mut arguments = env::args_os();
    let (Some(limit), Ok(program), Some(name)) =
        (getrlimit(Resource::As).current, env::current_exe(), arguments.next())
    else {
        return;
    };
    let arenas = (limit / LIMIT_BYTES_PER_ARENA).max(1);
    // The call returns only if it fails. The program then continues with the default.
    drop(Command::new(program).arg0(name).args(arguments).env(ARENAS_VARIABLE, arenas.to_string()).exec());
}
