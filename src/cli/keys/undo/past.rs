//! Selects the past state of `diff`, `export` and `revert`: in the history of the store, or in a backup.

use clap::Args;

use super::comparison::Source;
use crate::{
    cli::{
        backup::source::{self, SourceFlags},
        client::{Client, CommandError},
        keys::{moment::Moment, target::Target},
        output::progress::Bar,
    },
    mvcc::KeyRange,
    proto::mvccpb::KeyValue,
    server::offline::read_backup,
};

/// Options that select a past state.
#[derive(Args, Clone, Debug)]
pub(super) struct PastFlags {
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
    /// The keys, if they come from a backup.
    pub(super) entries: Option<Vec<KeyValue>>,
}

impl Past {
    pub(super) fn source(&self) -> Source<'_> {
        self.entries.as_ref().map_or(Source::Revision(self.revision), |entries| Source::Backup(self.revision, entries))
    }
}

impl PastFlags {
    pub(super) async fn read(&self, client: &Client, target: &Target) -> Result<Past, CommandError> {
        let Some(url) = self.from.clone() else {
            if self.source != SourceFlags::default() {
                return Err(CommandError::Failed("--timeline, --identity and --metadata-service need --from".into()));
            }
            return Ok(Past { revision: self.moment.revision(client).await?, entries: None });
        };
        let ((key, range_end), flags, moment) = (target.range(), self.source.clone(), self.moment.clone());
        let read = move || {
            let (state, reader) = (source::target(moment.revision, moment.at.as_deref())?, flags.open(&url)?);
            let (selection, bar) = (reader.select(flags.timeline, state), Bar::new("reading the backup"));
            let range = KeyRange::new(key, range_end);
            let read = selection.and_then(|it| read_backup((&reader, &it), &range, &|done, all| bar.show(done, all)));
            read.map_err(|error| error.to_string())
        };
        let read = tokio::task::spawn_blocking(read).await.unwrap_or_else(|error| Err(error.to_string()));
        let (rebuilt, entries) = read.map_err(CommandError::Failed)?;
        source::print_warnings(&rebuilt);
        Ok(Past { revision: rebuilt.revision, entries: Some(entries) })
    }
}
