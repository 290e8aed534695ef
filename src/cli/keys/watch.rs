//! `revgate watch`: prints changes, or runs a program for each.

use std::{
    ffi::{OsStr, OsString},
    fs::File,
    future,
    io::{self, Write as _},
    os::{fd::AsFd as _, unix::ffi::OsStrExt as _},
    process::{Command, ExitCode, Stdio},
};

use chrono::Local;
use clap::Args;
use tokio::{io::Interest, net::unix::pipe};

use super::{
    changes::{write_change, write_change_json},
    pages::Pages,
    target::Target,
    text::shown,
};
use crate::cli::client::{self, Change, ChangeKind, Changes, Client, ClientFlags, CommandError, despite_overload};

/// Flags of `revgate watch`.
#[derive(Args, Clone, Debug)]
pub(in crate::cli) struct WatchFlags {
    /// Key to watch. A name that ends in a slash is a folder: every key below it. An empty name stands for all keys.
    #[arg(value_name = "KEY")]
    name: OsString,

    /// Start with the changes after this revision.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(i64).range(1..))]
    since: Option<i64>,

    /// Print the current keys first.
    #[arg(long, conflicts_with = "since")]
    initial: bool,

    /// Print each change as JSON.
    #[arg(long, conflicts_with = "command")]
    json: bool,

    #[command(flatten)]
    client: ClientFlags,

    /// Program to run for each change. It gets the new value on standard input, and REVGATE_EVENT (put or del),
    /// REVGATE_EVENT_KEY and REVGATE_EVENT_REVISION.
    #[arg(last = true, value_name = "CMD")]
    command: Vec<OsString>,
}

pub(super) fn run(flags: &WatchFlags) -> ExitCode {
    client::run(&flags.client, async |client| {
        let target = Target::new(&flags.name);
        let since = if flags.initial { Some(report_current(&client, flags, &target).await?) } else { flags.since };
        let (key, end) = target.range();
        let mut changes =
            Changes::open(&client, (&key, &end), since.map_or(0, |since| since.saturating_add(1))).await?;
        loop {
            let next = tokio::select! {
                next = changes.next() => next?,
                () = output_closed() => return Ok(ExitCode::SUCCESS),
            };
            next.iter().try_for_each(|change| report(flags, change))?;
        }
    })
}

/// Waits until the reader of standard output has closed the pipe, as in `revgate watch app/ | head -n 1`.
async fn output_closed() {
    let output = io::stdout().as_fd().try_clone_to_owned().map(File::from);
    match output.and_then(pipe::Sender::from_file_unchecked) {
        Ok(output) => drop(output.ready(Interest::ERROR).await),
        // Standard output is a file, so there is no reader that could close it.
        Err(_) => future::pending().await,
    }
}

/// Reports the current keys as if each had just been written. Returns the revision of the store.
async fn report_current(client: &Client, flags: &WatchFlags, target: &Target) -> Result<i64, CommandError> {
    let mut pages = Pages::new(client, target, 0, false);
    while let Some(entries) = despite_overload(client, async || pages.next().await).await? {
        for entry in entries {
            report(flags, &Change { kind: ChangeKind::Put, entry })?;
        }
    }
    Ok(pages.revision())
}

fn report(flags: &WatchFlags, change: &Change) -> Result<(), CommandError> {
    if let Some((program, args)) = flags.command.split_first() {
        return run_program(program, args, change).map_err(|error| {
            CommandError::Failed(format!(
                "failed to run {} for {}: {error}",
                program.display(),
                shown(&change.entry.key)
            ))
        });
    }
    if flags.json {
        return Ok(write_change_json(change)?);
    }
    Ok(write_change(&Local::now().format("%H:%M:%S  ").to_string(), change)?)
}

/// Runs the program for a change, and waits until it has ended. A failure of the program only causes a warning.
fn run_program(program: &OsStr, args: &[OsString], change: &Change) -> io::Result<()> {
    let mut child = Command::new(program)
        .args(args)
        .env("REVGATE_EVENT", change.kind.name())
        .env("REVGATE_EVENT_KEY", OsStr::from_bytes(&change.entry.key))
        .env("REVGATE_EVENT_REVISION", change.entry.mod_revision.to_string())
        .stdin(Stdio::piped())
        .spawn()?;
    if let Some(mut stdin) = child.stdin.take()
        && let Err(error) = stdin.write_all(&change.entry.value)
        && error.kind() != io::ErrorKind::BrokenPipe
    {
        return Err(error);
    }
    let status = child.wait()?;
    if !status.success() {
        tracing::warn!(program = %program.display(), %status, "program failed");
    }
    Ok(())
}
