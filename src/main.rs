//! The `revgate` binary.

use std::process::ExitCode;

fn main() -> ExitCode {
    revgate::cli::run()
}
