//! Shell completions and manual pages. Both are generated from the help texts.

use std::{fs, io, path::PathBuf, process::ExitCode};

use clap::{Args, Command};
use clap_complete::Shell;

use crate::cli::output::{EXIT_FAILED, failed, print};

/// Flags of `revgate completions`.
#[derive(Args, Clone, Debug)]
pub(in crate::cli) struct CompletionsFlags<const LAZY: bool = true> {
    /// Shell for which the script is printed.
    shell: Shell,
}

/// Flags of `revgate man`.
#[derive(Args, Clone, Debug)]
pub(in crate::cli) struct ManFlags<const LAZY: bool = true> {
    /// Directory for the pages. It is created if it does not exist.
    dir: PathBuf,
}

pub(in crate::cli) fn completions(flags: &CompletionsFlags, mut command: Command) -> ExitCode {
    let mut script = Vec::new();
    let name = command.get_name().to_owned();
    clap_complete::generate(flags.shell, &mut command, name, &mut script);
    let keys = match flags.shell {
        Shell::Bash => include_str!("manual/keys.bash"),
        Shell::Fish => include_str!("manual/keys.fish"),
        Shell::Zsh => include_str!("manual/keys.zsh"),
        _ => "",
    };
    print(&(String::from_utf8_lossy(&script) + keys));
    ExitCode::SUCCESS
}

pub(in crate::cli) fn man(flags: &ManFlags, command: Command) -> ExitCode {
    let written: io::Result<()> =
        fs::create_dir_all(&flags.dir).and_then(|()| clap_mangen::generate_to(command, &flags.dir));
    match written {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            failed(format!("failed to write the manual pages to {}: {error}", flags.dir.display()), EXIT_FAILED)
        }
    }
}
