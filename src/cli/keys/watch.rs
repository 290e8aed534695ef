//! `revgate watch`: prints changes, or runs a program for each.

use std::{
    ffi::{OsStr, OsString},
    fs::File,
    future,
    io::{self, Write as _},
    os::{fd::AsFd as _, unix::ffi::OsStrExt as _},
    process::{Command, Stdio},
    time::Duration,
};

use chrono::{DateTime, Local};
use clap::Args;
use tokio::{io::Interest, net::unix::pipe};

use super::{
    changes::{write_change, write_change_json, write_decoded_change},
    decode::DecodeFlags,
    missing::hint_at_folder,
    moment::Since,
    pages::Pages,
    stamps::{Stamp, Stamps},
    target::Target,
    text::shown,
};
use crate::cli::client::{Change, Changes, Client, ClientFlags, CommandError, despite_overload};

/// Maximum time for which a change waits for its time and author.
const STAMP_WAIT_MAX: Duration = Duration::from_secs(5);

/// Flags of `revgate watch`.
#[derive(Args, Clone, Debug)]
pub(in crate::cli) struct WatchFlags {
    /// Key to watch. A name that ends in a slash is a folder: every key below it. An empty name stands for all keys.
    #[arg(value_name = "KEY")]
    name: OsString,

    /// Start with the changes after this revision, after this time (2026-12-25T09:30:00Z), or of this duration (1h).
    #[arg(long, visible_alias = "at", value_name = "WHEN", allow_hyphen_values = true, value_parser = Since::parse)]
    since: Option<Since>,

    /// Print the current keys first.
    #[arg(long, conflicts_with = "since")]
    initial: bool,

    /// Print each change as JSON.
    #[arg(long, conflicts_with = "command")]
    json: bool,

    #[command(flatten)]
    decoding: DecodeFlags,

    #[command(flatten)]
    pub(super) client: ClientFlags,

    /// Program to run for each change. It gets the new value on standard input, and REVGATE_EVENT (put or del),
    /// REVGATE_EVENT_KEY and REVGATE_EVENT_REVISION.
    #[arg(last = true, value_name = "CMD", conflicts_with = "decode")]
    command: Vec<OsString>,
}

pub(super) async fn run(client: Client, flags: &WatchFlags) -> Result<(), CommandError> {
    let target = Target::new(&flags.name);
    let since = match &flags.since {
        Some(since) => Some(since.revision(&client).await?),
        None if flags.initial => Some(report_current(&client, flags, &target).await?),
        None => None,
    };
    let mut stamps = Stamps::new(&client, &target, client.timeout().min(STAMP_WAIT_MAX));
    let mut changes = Changes::open(&client, target.range(), since.map_or(0, |since| since.saturating_add(1))).await?;
    let mut is_new = true;
    loop {
        let next = tokio::select! {
            next = changes.next_message() => next?,
            () = output_closed() => return Ok(()),
        };
        // The hint comes after the confirmation, so that it does not delay the start.
        if std::mem::take(&mut is_new) && next.is_empty() {
            hint_at_folder(&client, &target).await;
        }
        for change in &next {
            let is_printed = flags.command.is_empty();
            let stamp = if is_printed { stamps.of(change.entry.mod_revision).await } else { Stamp::default() };
            report(flags, change, &stamp)?;
        }
    }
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
            report(flags, &Change { is_deletion: false, entry }, &Stamp::default())?;
        }
    }
    Ok(pages.revision())
}

fn report(flags: &WatchFlags, change: &Change, stamp: &Stamp) -> Result<(), CommandError> {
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
        return Ok(write_change_json(change, stamp, flags.decoding.values())?);
    }
    let time = stamp.time.as_deref().and_then(|time| DateTime::parse_from_rfc3339(time).ok());
    let time = time.map(|time| time.with_timezone(&Local).format("%H:%M:%S  ").to_string());
    // The placeholder keeps the positions of the other fields.
    let begin = time.as_deref().unwrap_or("--:--:--  ");
    match flags.decoding.read(&change.entry) {
        Some(object) => Ok(write_decoded_change(begin, change, None, &object)?),
        None => Ok(write_change(begin, change)?),
    }
}

/// Runs the program for a change, and waits until it has ended. A failure of the program only causes a warning.
fn run_program(program: &OsStr, args: &[OsString], change: &Change) -> io::Result<()> {
    let mut child = Command::new(program)
        .args(args)
        .env("REVGATE_EVENT", change.command())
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
