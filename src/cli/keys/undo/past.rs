//! Selects the past state of `diff`, `export` and `revert`: in the history of the store, or in a backup.

use clap::Args;

use super::comparison::Source;
use crate::{
    base::{input::format_time, proto::mvccpb::KeyValue, task},
    cli::{
        backup::source::{self, SourceFlags},
        client::{Client, CommandError},
        keys::{moment::Moment, target::Target},
        output::{progress::Bar, write_error},
    },
    server::offline::read_backup,
    store::mvcc::KeyRange,
};

/// Options that select a past state.
#[derive(Args, Clone, Debug)]
pub(super) struct PastFlags<const LAZY: bool = true> {
    #[command(flatten)]
    moment: Moment,

    /// Read the state from the continuous backup at this URL, instead of the history.
    #[arg(long, value_name = "URL")]
    from: Option<String>,

    #[command(flatten)]
    source: SourceFlags,
}

/// A state of some keys.
#[derive(Debug)]
pub(super) struct Past {
    /// Revision 0 is the current one.
    pub(super) revision: i64,
    /// Time of the revision, if it is known.
    pub(super) time: Option<String>,
    /// The keys, if they come from a backup.
    pub(super) entries: Option<Vec<KeyValue>>,
}

impl Past {
    /// Returns the state of one of the targets for which it was read.
    pub(super) fn source(&self, target: &Target) -> Source<'_> {
        let Some(entries) = &self.entries else { return Source::Revision(self.revision) };
        let later = &entries[entries.partition_point(|entry| entry.key < target.name())..];
        Source::Backup(self.revision, &later[..later.partition_point(|entry| target.contains(&entry.key))])
    }
}

impl PastFlags {
    pub(super) async fn read(&self, client: &Client, targets: &[Target]) -> Result<Past, CommandError> {
        let Some(url) = self.from.clone() else {
            self.source.check_unused().map_err(CommandError::Failed)?;
            let (revision, time) = self.moment.revision_and_time(client).await?;
            return Ok(Past { revision, time, entries: None });
        };
        let ranges = Vec::from_iter(targets.iter().map(Target::range).map(|(key, end)| KeyRange::new(key, end)));
        let (flags, moment) = (self.source.clone(), self.moment.clone());
        let read = move || {
            let reader = flags.open(&url)?;
            let state = source::target(&reader, moment.revision, moment.at.as_deref())?;
            let (selection, bar) = (reader.select(flags.timeline, state), Bar::new("reading the backup"));
            let read = selection.and_then(|it| read_backup((&reader, &it), &ranges, &|done, all| bar.show(done, all)));
            read.map_err(|error| error.to_string())
        };
        let read = task::spawn_blocking(read).await.unwrap_or_else(|error| Err(error.to_string()));
        let (rebuilt, entries) = read.map_err(CommandError::Failed)?;
        source::print_warnings(&rebuilt);
        // As `Output`, a closed pipe would end a revert with success.
        drop(write_error(&format!("read {}\n", source::describe(&rebuilt))));
        Ok(Past { revision: rebuilt.revision, time: rebuilt.millis.map(format_time), entries: Some(entries) })
    }
}
