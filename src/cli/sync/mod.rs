//! `revgate sync`: keeps a directory equal to a folder, and reloads a program after changes.

mod directory;
mod files;
mod folder;
mod origin;
mod receivers;
mod reload;
mod reload_error;
mod signaler;
mod staleness;
mod synchronizer;
mod timers;
mod version;

use std::{ffi::OsString, ops::ControlFlow, path::PathBuf, process::ExitCode, time::Duration};

use clap::{Args, ValueHint};
use rustix::{fs::Mode, process::umask};
use tokio::time;

use self::{
    directory::Directory,
    folder::Reader,
    reload::{Reload, ReloadFlags},
    synchronizer::Synchronizer,
};
use super::{
    client::{self, ClientFlags, CommandError},
    keys::Target,
    process::{runner::Runner, signals},
};

/// Flags of `revgate sync`.
#[derive(Args, Clone, Debug)]
pub(super) struct SyncFlags<const LAZY: bool = true> {
    /// Folder, which ends in a slash. The key app/conf/web.yaml in app/ becomes DIR/conf/web.yaml.
    #[arg(value_name = "FOLDER/")]
    folder: OsString,

    /// Directory for the files. Other files in it stay as they are.
    #[arg(value_name = "DIR", value_hint = ValueHint::DirPath)]
    directory: PathBuf,

    /// Write the files once, and exit. Waits for the store until --command-timeout.
    #[arg(long, conflicts_with = "reload_delay")]
    once: bool,

    /// Remove the files whenever the folder is empty, even if the store may have lost its data.
    #[arg(long)]
    allow_empty: bool,

    /// Accept an empty name, which stands for all keys of the store.
    #[arg(long)]
    all_keys: bool,

    /// Permissions of the files, as an octal number. The default is 644, less the bits of the umask.
    #[arg(long, value_name = "MODE", value_parser = parse_mode)]
    mode: Option<u32>,

    #[command(flatten)]
    reload: ReloadFlags,

    #[command(flatten)]
    client: ClientFlags,
}

fn parse_mode(text: &str) -> Result<u32, String> {
    let mode = u32::from_str_radix(text, 8).ok().filter(|mode| (0o400..=0o777).contains(mode));
    mode.ok_or_else(|| "expected an octal mode that lets the owner read, such as 600 or 644".into())
}

/// Returns the mode that the umask leaves. Call it before any thread starts: only setting the umask reads it.
fn default_mode() -> u32 {
    let mask = umask(Mode::RWXG | Mode::RWXO);
    umask(mask);
    let readers = [(Mode::RGRP, 0o040), (Mode::ROTH, 0o004)].into_iter().filter(|(bit, _)| !mask.contains(*bit));
    readers.fold(0o600, |mode, (_, bit)| mode | bit)
}

pub(super) fn run(flags: &SyncFlags) -> ExitCode {
    let mode = flags.mode.unwrap_or_else(default_mode);
    client::run_handling_signals(&flags.client, async |client| {
        let (folder, runner) = (Target::new(&flags.folder), Runner::default());
        folder.check_named(flags.all_keys)?;
        if !folder.is_folder() {
            let name = folder.quoted_as_folder();
            return Err(CommandError::Failed(format!("sync needs a folder, which ends in a slash: {name}")));
        }
        let reload = Reload::new(&flags.reload, &runner, client.timeout())?;
        let mut directory = Directory::open(&flags.directory, mode, reload.is_some())?;
        let patience = if flags.once { client.timeout() } else { Duration::MAX };
        let reader = Reader { client: &client, target: &folder, patience };
        let mut sync = Synchronizer::new(&reader, &mut directory, reload.as_ref(), flags.allow_empty);
        let work = async {
            if flags.once { sync.once().await } else { Box::pin(sync.follow(flags.reload.reload_delay)).await }
        };
        let outcome = runner.supervise(Box::pin(work)).await.map_err(CommandError::Signals)?;
        while let Some(due) = directory.removal_due() {
            time::sleep_until(due).await;
            directory.remove_replaced();
        }
        match outcome {
            ControlFlow::Continue(result) => result.map(|()| ExitCode::SUCCESS),
            ControlFlow::Break(signal) if flags.once => Ok(signals::end_by(signal)),
            ControlFlow::Break(_) => Ok(ExitCode::SUCCESS),
        }
    })
}
