//! `revgate sync`: keeps a directory equal to a folder, and reloads a program after changes.
//!
//! The command reads the whole folder on each new connection, so neither a compaction nor a restore can leave old files.

mod directory;
mod files;
mod reload;
mod timers;
mod version;

use std::{
    collections::BTreeSet, ffi::OsString, ops::ControlFlow, path::PathBuf, pin::pin, process::ExitCode, time::Duration,
};

use bytes::Bytes;
use clap::{Args, ValueHint};
use futures_util::{
    FutureExt as _, StreamExt as _,
    future::{Fuse, FusedFuture as _},
    stream,
};
use tokio::time;

use self::{
    directory::Directory,
    files::Keys,
    reload::{Reload, ReloadFlags},
    timers::{ReloadTimer, WriteTimer, at},
};
use super::{
    client::{self, Change, Changes, Client, ClientError, ClientFlags, CommandError, Update, despite_outage},
    keys::{Pages, Target, shown},
    output::terminal,
    process::{runner::Runner, signals},
};
use crate::proto::etcdserverpb::RangeRequest;

/// Time for which replaced files stay, for programs that are reading them.
const REPLACED_FILES_TIME: Duration = Duration::from_secs(2);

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

    /// Permissions of the files, as an octal number.
    #[arg(long, value_name = "MODE", default_value = "644", value_parser = parse_mode)]
    mode: u32,

    #[command(flatten)]
    reload: ReloadFlags,

    #[command(flatten)]
    client: ClientFlags,
}

fn parse_mode(text: &str) -> Result<u32, String> {
    let mode = u32::from_str_radix(text, 8).ok().filter(|mode| (0o400..=0o777).contains(mode));
    mode.ok_or_else(|| "expected an octal mode that lets the owner read, such as 600 or 644".into())
}

pub(super) fn run(flags: &SyncFlags) -> ExitCode {
    client::run_handling_signals(&flags.client, async |client| {
        let (folder, runner) = (Target::new(&flags.folder), Runner::default());
        if !folder.is_folder() {
            let name = shown(folder.name());
            return Err(CommandError::Failed(format!("sync needs a folder, which ends in a slash: {name}/")));
        }
        let reload = Reload::new(&flags.reload, &runner, client.timeout())?;
        let directory = Directory::open(&flags.directory, flags.mode, reload.is_some())?;
        let (keys, skipped) = (Keys::new(), BTreeSet::new());
        let mut sync =
            Synchronizer { client: &client, folder, directory, keys, revision: 0, written_revision: 0, skipped };
        let work = async {
            if flags.once {
                sync.once(reload.as_ref()).await
            } else {
                Box::pin(sync.follow(reload.as_ref(), flags.reload.reload_delay)).await
            }
        };
        let outcome = runner.supervise(Box::pin(work)).await.map_err(CommandError::Signals)?;
        sync.directory.remove_replaced(Duration::ZERO);
        match outcome {
            ControlFlow::Continue(result) => result.map(|()| ExitCode::SUCCESS),
            ControlFlow::Break(signal) if flags.once => Ok(signals::end_by(signal)),
            ControlFlow::Break(_) => Ok(ExitCode::SUCCESS),
        }
    })
}

struct Synchronizer<'a> {
    client: &'a Client,
    folder: Target,
    directory: Directory,
    /// The folder at `revision`, which is 0 before the first read.
    keys: Keys,
    revision: i64,
    /// Revision of the files.
    written_revision: i64,
    /// Keys that have no file, and have had their warning.
    skipped: BTreeSet<Bytes>,
}

impl Synchronizer<'_> {
    async fn once(&mut self, reload: Option<&Reload<'_>>) -> Result<(), CommandError> {
        let client = self.client;
        let first = RangeRequest { count_only: true, ..self.folder.request() };
        let reach = despite_outage(client, async || {
            client.authenticate().await?;
            client.range(&first).await
        });
        time::timeout(client.timeout(), reach).await.map_err(|_| client.timed_out(client.timeout()))??;
        self.read(false).await?;
        self.write()?;
        if let Some(reload) = reload.filter(|_| self.directory.needs_reload()) {
            reload.run(self.revision).await.map_err(|failure| CommandError::Failed(failure.to_string()))?;
            self.directory.note_reload();
        }
        Ok(())
    }

    /// Follows the folder until the store refuses the client.
    async fn follow(&mut self, reload: Option<&Reload<'_>>, reload_delay: Duration) -> Result<(), CommandError> {
        let client = self.client;
        despite_outage(client, async || client.authenticate().await).await?;
        // The first files do not wait for the watch, which a limit may refuse.
        self.read(true).await?;
        // A timer must not cancel a slow attempt to connect, so the stream keeps the pending call.
        let changes = Changes::without_history(client, self.folder.range());
        let mut updates = pin!(stream::unfold(changes, async |mut changes| Some((changes.next().await, changes))));
        let (mut writes, mut reloads) = (WriteTimer::new(), ReloadTimer::new(reload_delay));
        // An earlier process may have ended before its reload.
        if self.directory.needs_reload() {
            reloads.note_change();
        }
        let mut reloading = pin!(Fuse::terminated());
        loop {
            let is_reloading = !reloading.is_terminated();
            let may_write = !(is_reloading && reload.is_some_and(Reload::holds_files));
            let remove_at = self.directory.replaced_at().map(|replaced| replaced + REPLACED_FILES_TIME);
            tokio::select! {
                biased;
                () = at(remove_at) => self.directory.remove_replaced(REPLACED_FILES_TIME),
                result = &mut reloading => if reloads.note_result(result) {
                    self.directory.note_reload();
                },
                () = at(writes.due()), if may_write => if writes.run(|| self.write()) {
                    reloads.note_change();
                },
                () = at(reloads.due()), if !is_reloading => {
                    reloads.note_start();
                    reloading.set(reload.map_or_else(Fuse::terminated, |reload| reload.run(self.written_revision).fuse()));
                }
                Some(update) = updates.next() => {
                    match update? {
                        Update::Connected => self.read(true).await?,
                        Update::Changed(changes) => self.apply(changes),
                    }
                    writes.note_change();
                }
            }
        }
    }

    /// Reads the folder at the current revision.
    async fn read(&mut self, outlasts_outage: bool) -> Result<(), ClientError> {
        let (client, was_empty) = (self.client, self.revision > 0 && self.keys.is_empty());
        let new_pages = || Pages::new(client, &self.folder, 0, false);
        let (mut pages, mut keys) = (new_pages(), Keys::new());
        loop {
            let page = match outlasts_outage {
                true => despite_outage(client, async || pages.next().await).await,
                false => pages.next().await,
            };
            match page {
                Ok(Some(entries)) => keys.extend(entries.into_iter().map(|entry| (entry.key, entry.value))),
                Ok(None) => break,
                Err(error) if error.has_lost_revision() => (pages, keys) = (new_pages(), Keys::new()),
                Err(error) => return Err(error),
            }
        }
        if keys.is_empty() && !was_empty {
            tracing::warn!(folder = %terminal::line(&shown(self.folder.name())), "folder is empty");
        }
        (self.keys, self.revision) = (keys, pages.revision());
        Ok(())
    }

    /// Applies the changes that the last read does not contain.
    fn apply(&mut self, changes: Vec<Change>) {
        let known = self.revision;
        for Change { is_deletion, entry } in changes.into_iter().filter(|change| change.entry.mod_revision > known) {
            self.revision = entry.mod_revision;
            if is_deletion {
                self.keys.remove(&entry.key);
            } else {
                self.keys.insert(entry.key, entry.value);
            }
        }
    }

    /// Makes the files equal to the keys. Returns false if they were already.
    fn write(&mut self) -> Result<bool, CommandError> {
        let (files, skipped) = files::of(&self.keys, self.folder.name().len(), |name| self.directory.is_foreign(name));
        for (key, reason) in skipped.iter().filter(|(key, _)| !self.skipped.contains(*key)) {
            tracing::warn!(key = %terminal::line(&shown(key)), reason, "skipped a key that cannot be a file");
        }
        self.skipped = skipped.into_iter().map(|(key, _)| key.clone()).collect();
        self.directory.write(&files, self.revision).inspect(|_| self.written_revision = self.revision)
    }
}
