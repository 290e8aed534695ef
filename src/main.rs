//! The `revgate` binary.

use std::process::ExitCode;

#[cfg(panic = "abort")]
compile_error!("a panic in a front end must unwind, or one client could end the member");

fn main() -> ExitCode {
    revgate::run()
}
