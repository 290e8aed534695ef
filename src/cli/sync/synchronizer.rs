//! Writes the folder to the directory, and reloads its program: once, or after each change.

use std::{cell::Cell, collections::BTreeSet, pin::pin, time::Duration};

use bytes::Bytes;
use futures_util::{
    FutureExt as _, StreamExt as _,
    future::{Fuse, FusedFuture as _},
    stream,
};
use tokio::time::Instant;

use super::{
    directory::Directory,
    files,
    folder::{Event, Folder, Reader},
    origin::Origin,
    reload::Reload,
    reload_error::ReloadError,
    staleness::Staleness,
    timers::{ReloadTimer, WriteTimer, at},
};
use crate::cli::{
    client::{Changes, CommandError},
    keys::shown,
    output::terminal,
};

pub(super) struct Synchronizer<'a> {
    reader: &'a Reader<'a>,
    directory: &'a mut Directory,
    reload: Option<&'a Reload<'a>>,
    allows_empty: bool,
    folder: Folder,
    /// Revision of the files.
    written_revision: i64,
    /// Keys that have no file, and have had their warning.
    skipped: BTreeSet<Bytes>,
    /// True if the folder is empty, and has had its warning.
    is_reported_empty: bool,
}

impl<'a> Synchronizer<'a> {
    pub(super) fn new(
        reader: &'a Reader<'a>,
        directory: &'a mut Directory,
        reload: Option<&'a Reload<'a>>,
        allows_empty: bool,
    ) -> Synchronizer<'a> {
        let (folder, skipped) = (Folder::default(), BTreeSet::new());
        Synchronizer {
            reader,
            directory,
            reload,
            allows_empty,
            folder,
            written_revision: 0,
            skipped,
            is_reported_empty: false,
        }
    }

    pub(super) async fn once(&mut self) -> Result<(), CommandError> {
        self.read_first().await?;
        self.write()?;
        if let Some(cause) = self.missing_folder() {
            return Err(CommandError::Failed(format!("keeping the previous files: {cause}")));
        }
        let Some(reload) = self.reload.filter(|_| self.directory.needs_reload()) else { return Ok(()) };
        reload.note_change();
        let (mut attempts, began) = (ReloadTimer::new(Duration::ZERO), Instant::now());
        while let Err(error) = reload.run(self.written_revision).await {
            // The minimum age limits this wait, and may exceed the timeout.
            let is_postponed = matches!(error, ReloadError::TooYoung { .. });
            let is_in_time = |time: &Instant| is_postponed || *time - began < self.reader.patience;
            let Some(retry_at) = attempts.retry_time(&error).filter(is_in_time) else {
                return Err(CommandError::Failed(error.to_string()));
            };
            attempts.report(Some(&error));
            at(Some(retry_at)).await;
        }
        self.directory.note_reload();
        Ok(())
    }

    /// Follows the folder until the store refuses the client.
    pub(super) async fn follow(&mut self, reload_delay: Duration) -> Result<(), CommandError> {
        // The first files do not wait for the watch, which a limit may refuse.
        self.read_first().await?;
        let (reader, reload, protected) = (self.reader, self.reload, Cell::new(self.protected()));
        // A timer must not cancel a slow request, so the stream keeps the pending call.
        let next = async |mut changes| Some((reader.next(&mut changes, &|| protected.get()).await, changes));
        let mut events = pin!(stream::unfold(Changes::without_history(reader.client, reader.target.range()), next));
        let (mut writes, mut reloads) = (WriteTimer::new(), ReloadTimer::new(reload_delay));
        let mut missing = Staleness::new("keeping the previous files");
        // An earlier process may have ended before its reload.
        if self.directory.needs_reload() {
            reloads.note_change();
        }
        let mut reloading = pin!(Fuse::terminated());
        loop {
            let is_reloading = !reloading.is_terminated();
            let may_write = !(is_reloading && reload.is_some_and(Reload::holds_files));
            tokio::select! {
                biased;
                () = at(self.directory.removal_due()) => self.directory.remove_replaced(),
                () = at(missing.due()) => missing.warn_if_due(),
                () = at(reloads.failure.due()) => reloads.failure.warn_if_due(),
                result = &mut reloading => if reloads.note_result(&result) {
                    self.directory.note_reload();
                },
                () = at(writes.due()), if may_write => {
                    if writes.run(|| self.write()) {
                        reload.inspect(|reload| reload.note_change());
                        reloads.note_change();
                    }
                    protected.set(self.protected());
                    missing.set(self.missing_folder());
                }
                () = at(reloads.due()), if !is_reloading => {
                    reloads.note_start();
                    reloading.set(reload.map_or_else(Fuse::terminated, |reload| reload.run(self.written_revision).fuse()));
                }
                Some(event) = events.next() => {
                    match event? {
                        Event::Read(folder) => self.folder = folder,
                        Event::Changed(changes) => self.folder.apply(changes),
                    }
                    writes.note_change();
                }
            }
        }
    }

    async fn read_first(&mut self) -> Result<(), CommandError> {
        self.reader.log_in().await?;
        self.folder = self.reader.read(&|| self.protected()).await?;
        Ok(())
    }

    /// Returns the origin of the files if their removal needs proof.
    fn protected(&self) -> Option<Origin> {
        let origin = self.directory.origin().filter(|_| !self.allows_empty)?;
        Some(if self.folder.is_missing { origin.lost() } else { origin })
    }

    fn missing_folder(&self) -> Option<String> {
        self.folder.is_missing.then(|| {
            format!(
                "the store lacks the folder {}, and has another history than the files. Restore the store, or write a \
                 key into the folder. To remove the files, add --allow-empty",
                shown(self.reader.target.name())
            )
        })
    }

    /// Makes the files equal to the keys, unless the folder is missing. Returns false if they have not changed.
    fn write(&mut self) -> Result<bool, CommandError> {
        let (folder, name) = (&self.folder, self.reader.target.name());
        if folder.is_missing {
            let origin = self.directory.origin().filter(|origin| !origin.is_lost);
            return origin.map_or(Ok(()), |origin| self.directory.set_origin(origin.lost())).map(|()| false);
        }
        if !std::mem::replace(&mut self.is_reported_empty, folder.keys.is_empty()) && folder.keys.is_empty() {
            tracing::warn!(folder = %terminal::line(&shown(name)), "folder is empty");
        }
        let (files, skipped) = files::of(&folder.keys, name.len(), |name| self.directory.is_foreign(name));
        for (key, reason) in skipped.iter().filter(|(key, _)| !self.skipped.contains(*key)) {
            tracing::warn!(key = %terminal::line(&shown(key)), reason, "skipped a key that cannot be a file");
        }
        self.skipped = skipped.into_iter().map(|(key, _)| key.clone()).collect();
        let has_changed = self.directory.write(&files, folder.origin())?;
        self.written_revision = folder.revision;
        if self.directory.origin().is_some_and(|origin| !folder.confirms(origin)) {
            self.directory.set_origin(folder.origin())?;
        }
        Ok(has_changed)
    }
}
