//! `revgate watch`: prints changes, or runs a program for each.

use std::{
    ffi::{OsStr, OsString},
    fs::File,
    future, io,
    ops::ControlFlow,
    os::{fd::AsFd as _, unix::ffi::OsStrExt as _},
    process::ExitCode,
    time::Duration,
};

use chrono::{DateTime, Local};
use clap::Args;
use tokio::{io::Interest, net::unix::pipe};

use super::{
    changes::{write_change, write_change_json, write_decoded_change},
    continuity::Continuity,
    decode::DecodeFlags,
    missing::hint_at_folder,
    moment::Since,
    pages::Pages,
    reported::Reported,
    stamps::{Stamp, Stamps},
    targets::Targets,
    text::shown,
};
use crate::cli::{
    client::{
        Change, Changes, Client, ClientError, ClientFlags, CommandError, Update, WatchError, despite_outage,
        despite_overload,
    },
    process::{child, runner::Runner, signals},
};

/// Maximum time for which a change waits for its time and author.
const STAMP_WAIT_MAX: Duration = Duration::from_secs(5);

/// Flags of `revgate watch`.
#[derive(Args, Clone, Debug)]
pub(in crate::cli) struct WatchFlags<const LAZY: bool = true> {
    /// Keys to watch. A name that ends in a slash is a folder: every key below it. An empty name stands for all keys.
    #[arg(value_name = "KEY", required = true)]
    names: Vec<OsString>,

    /// In each folder, watch only the names that match a pattern, such as '*/status'. A star stands for any text without
    /// a slash, and two stars for any depth. May be repeated.
    #[arg(long = "match", value_name = "PATTERN")]
    patterns: Vec<OsString>,

    /// Start with the changes after this revision, after this time (2026-12-25T09:30:00Z), or of this duration (1h).
    #[arg(long, visible_alias = "at", value_name = "WHEN", allow_hyphen_values = true, value_parser = Since::parse)]
    since: Option<Since>,

    /// Print the current keys first. If changes are lost to a compaction or a restore, print the differences.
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

pub(super) async fn run(client: Client, flags: &WatchFlags) -> Result<ExitCode, CommandError> {
    let (targets, runner) = (Targets::new(&flags.names, &flags.patterns)?, Runner::default());
    let reported = flags.initial.then(Reported::default);
    let mut watch = Watch { client: &client, flags, targets: &targets, runner: &runner, reported };
    // Without a program, signals keep their usual effect, which also ends a blocked write.
    if flags.command.is_empty() {
        signals::end_as_first_process().map_err(CommandError::Signals)?;
        return watch.run().await;
    }
    match runner.supervise(Box::pin(watch.run())).await.map_err(CommandError::Signals)? {
        ControlFlow::Continue(result) => result,
        ControlFlow::Break(signal) => Ok(signals::end_by(signal)),
    }
}

struct Watch<'a> {
    client: &'a Client,
    flags: &'a WatchFlags,
    targets: &'a Targets,
    runner: &'a Runner,
    /// `None` without `--initial`.
    reported: Option<Reported>,
}

impl<'a> Watch<'a> {
    async fn run(&mut self) -> Result<ExitCode, CommandError> {
        let client = self.client;
        client.authenticate().await?;
        let since = match &self.flags.since {
            Some(since) => Some(since.revision(client).await?),
            None if self.flags.initial => Some(self.report_current(true).await?),
            None => None,
        };
        let start_revision = since.map_or(0, |since| since.saturating_add(1));
        let changes = Changes::new(client, self.targets.outermost()[0].range(), start_revision);
        let mut changes = match self.targets.single() {
            Some(_) if self.flags.initial => changes,
            Some(_) => changes.connected().await?,
            None => changes.selecting(self.targets.kv_path()).connected().await.map_err(explained)?,
        };
        let mut is_first = true;
        while let Some(gap) = self.report_changes(&mut changes, std::mem::take(&mut is_first)).await? {
            if !self.flags.initial {
                return Err(gap);
            }
            tracing::warn!(%gap, "changes are missing, reporting the differences");
            changes.skip_to(self.report_current(false).await?);
        }
        Ok(ExitCode::SUCCESS)
    }

    /// Reports changes until some are missing, and returns the cause. Returns `None` if the output is closed.
    async fn report_changes(
        &mut self,
        changes: &mut Changes<'a>,
        mut may_hint: bool,
    ) -> Result<Option<CommandError>, CommandError> {
        let (client, targets) = (self.client, self.targets);
        let mut continuity = Continuity::new(client, targets, self.reported.as_ref().map(Reported::count));
        let new_stamps = || Stamps::new(client, targets.kv_path(), client.timeout().min(STAMP_WAIT_MAX));
        let mut stamps = new_stamps();
        loop {
            let update = tokio::select! {
                update = changes.next() => update,
                () = output_closed() => return Ok(None),
            };
            match update? {
                Update::Connected => {
                    let seen = changes.revision();
                    // The watch for the stamps may still be on the lost member.
                    stamps = new_stamps();
                    if !continuity.has_same_past(seen).await? {
                        return Ok(Some(CommandError::Failed(format!(
                            "the store has another history up to revision {seen}, because it was restored or replaced: \
                             read the keys again"
                        ))));
                    }
                    // The hint comes after the confirmation, so that it does not delay the start.
                    if std::mem::take(&mut may_hint) {
                        for target in targets.outermost() {
                            hint_at_folder(client, target).await;
                        }
                    }
                }
                Update::Changed(changes) => {
                    for change in &changes {
                        let is_printed = self.flags.command.is_empty();
                        let stamp =
                            if is_printed { stamps.of(change.entry.mod_revision).await } else { Stamp::default() };
                        continuity.record(change);
                        self.report(change, &stamp).await?;
                    }
                }
                Update::Gap { seen, oldest } => match continuity.is_unchanged(seen, oldest).await {
                    Ok(true) => {
                        tracing::warn!(
                            since = seen,
                            oldest,
                            "history was compacted, continuing because the keys are unchanged"
                        );
                        changes.skip_to(oldest);
                    }
                    Ok(false) => return Ok(Some(WatchError::Compacted(oldest).into())),
                    // The next watch reports the revision of the later compaction.
                    Err(error) if error.is_compacted() => changes.skip_to(seen),
                    Err(error) => return Err(error.into()),
                },
            }
        }
    }

    /// Lists the keys, and reports the differences from the last report as puts and deletes. Returns the revision of
    /// the list. If `is_first` is true, the first request fails when no member is reachable, instead of waiting.
    async fn report_current(&mut self, mut is_first: bool) -> Result<i64, CommandError> {
        let client = self.client;
        'listing: loop {
            self.reported.iter_mut().for_each(Reported::begin_listing);
            let (targets, mut revision) = (self.targets, 0);
            for target in targets.outermost() {
                let mut pages = Pages::new(client, target, revision, false);
                loop {
                    let next = async || pages.next().await;
                    let page = match std::mem::take(&mut is_first) {
                        true => despite_overload(client, next).await,
                        false => despite_outage(client, next).await,
                    };
                    let entries = match page {
                        Ok(Some(entries)) => entries,
                        Ok(None) => break,
                        Err(error) if error.has_lost_revision() => continue 'listing,
                        Err(error) => return Err(error.into()),
                    };
                    for entry in entries.into_iter().filter(|entry| targets.admits(&entry.key)) {
                        self.report(&Change { is_deletion: false, entry }, &Stamp::default()).await?;
                    }
                }
                revision = pages.revision();
            }
            for deletion in self.reported.as_ref().map_or_else(Vec::new, |keys| keys.missing(revision)) {
                self.report(&deletion, &Stamp::default()).await?;
            }
            return Ok(revision);
        }
    }

    async fn report(&mut self, change: &Change, stamp: &Stamp) -> Result<(), CommandError> {
        if self.reported.as_mut().is_some_and(|reported| !reported.record(change)) {
            return Ok(());
        }
        match self.flags.command.first() {
            Some(program) => self.run_program(program, change).await,
            None => Ok(print(self.flags, change, stamp)?),
        }
    }

    /// Runs the program for a change, and waits until it has ended. A failure of the program only causes a warning.
    async fn run_program(&self, program: &OsStr, change: &Change) -> Result<(), CommandError> {
        let (program, entry) = (program.display(), &change.entry);
        let mut command = child::command(&self.flags.command);
        command
            .env("REVGATE_EVENT", change.command())
            .env("REVGATE_EVENT_KEY", OsStr::from_bytes(&entry.key))
            .env("REVGATE_EVENT_REVISION", entry.mod_revision.to_string());
        let not_run =
            |error| CommandError::Failed(format!("failed to run {program} for {}: {error}", shown(&entry.key)));
        let exit_code = self.runner.run(command, entry.value.clone()).await.map_err(not_run)?;
        if exit_code != 0 {
            tracing::warn!(%program, exit_code, "program failed");
        }
        Ok(())
    }
}

/// Explains the refusal of a store that cannot watch a selection.
fn explained(error: ClientError) -> CommandError {
    match error {
        ClientError::Refused { status: 400 | 404, .. } if !error.is_final() => CommandError::Failed(format!(
            "{error}\nSeveral names and --match need /kv of revgate 1.2, which takes up to 64 names and 64 patterns."
        )),
        error => error.into(),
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

fn print(flags: &WatchFlags, change: &Change, stamp: &Stamp) -> io::Result<()> {
    if flags.json {
        return write_change_json(change, stamp, flags.decoding.values());
    }
    let time = stamp.time.as_deref().and_then(|time| DateTime::parse_from_rfc3339(time).ok());
    let time = time.map(|time| time.with_timezone(&Local).format("%H:%M:%S  ").to_string());
    // The placeholder keeps the positions of the other fields.
    let begin = time.as_deref().unwrap_or("--:--:--  ");
    match flags.decoding.read(&change.entry) {
        Some(object) => write_decoded_change(begin, change, None, &object),
        None => write_change(begin, change),
    }
}
