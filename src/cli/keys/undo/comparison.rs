//! Compares the current keys with another state, in the order of the keys. Holds one page of each side in memory.

use std::{cmp::Ordering, collections::VecDeque};

use crate::{
    base::proto::{etcdserverpb::RangeRequest, mvccpb::KeyValue},
    cli::{
        client::{Client, CommandError},
        keys::{moment::read_error, pages::Pages, target::Target, text::shown},
    },
};

/// A state with which the current keys are compared.
#[derive(Clone, Copy, Debug)]
pub(super) enum Source<'a> {
    /// A revision in the history of the store.
    Revision(i64),
    /// A revision in a backup, and its entries, sorted by key.
    Backup(i64, &'a [KeyValue]),
    /// The entries of a file, sorted by key.
    File(&'a [KeyValue]),
}

/// A key whose value or lease differs.
#[derive(Debug)]
pub(super) enum Difference {
    OnlyInSource(KeyValue),
    OnlyCurrent(KeyValue),
    Changed { source: KeyValue, current: KeyValue },
}

/// The differences between a source and one revision of the store.
#[derive(Debug)]
pub(super) struct Comparison<'a> {
    source: Entries<'a>,
    current: Entries<'a>,
}

impl<'a> Comparison<'a> {
    /// Compares a source with the store at `revision`. Revision 0 is the current one.
    pub(super) fn new(client: &'a Client, target: &'a Target, source: Source<'a>, revision: i64) -> Comparison<'a> {
        let stored = |revision| {
            let pages = Some(Pages::new(client, target, revision, false));
            Entries { client, target, revision, pages, ready: VecDeque::new(), has_keys: false }
        };
        let source = match source {
            Source::Revision(revision) => stored(revision),
            Source::Backup(_, entries) | Source::File(entries) => {
                let has_keys = !entries.is_empty() || matches!(source, Source::File(_));
                Entries { pages: None, ready: entries.iter().cloned().collect(), has_keys, ..stored(0) }
            }
        };
        // Revision 0 in an error means that a new attempt can succeed.
        Comparison { source, current: Entries { revision: 0, ..stored(revision) } }
    }

    /// Returns the next difference, or `None` after the last one.
    pub(super) async fn next(&mut self) -> Result<Option<Difference>, CommandError> {
        loop {
            // The source is read first, so its revision cannot be later than the current one.
            let order = match (self.source.peek().await?, self.current.peek().await?) {
                (Some(source), Some(current)) => source.key.cmp(&current.key),
                (Some(_), None) => Ordering::Less,
                (None, _) => Ordering::Greater,
            };
            let source = if order.is_le() { self.source.ready.pop_front() } else { None };
            let current = if order.is_ge() { self.current.ready.pop_front() } else { None };
            return Ok(match (source, current) {
                (Some(source), Some(current)) if source.value == current.value && source.lease == current.lease => {
                    continue;
                }
                (Some(source), Some(current)) => Some(Difference::Changed { source, current }),
                (Some(source), None) => Some(Difference::OnlyInSource(source)),
                (None, current) => current.map(Difference::OnlyCurrent),
            });
        }
    }

    /// Returns the revision of the current keys. Valid after the first call of [`Comparison::next`].
    pub(super) fn revision(&self) -> i64 {
        self.current.pages.as_ref().map_or(0, Pages::revision)
    }

    /// Fails if the finished comparison found no keys because the name of a folder lacks its slash.
    pub(super) async fn check_name(&self) -> Result<(), CommandError> {
        let Entries { client, target, revision, has_keys, .. } = self.source;
        if has_keys || self.current.has_keys || target.is_folder() {
            return Ok(());
        }
        let folder = Target::folder(target.name());
        for revision in [revision, 0] {
            // The user may lack the permission for the folder.
            let found = client.range(&RangeRequest { revision, count_only: true, ..folder.request() }).await;
            if found.is_ok_and(|found| found.count > 0) {
                let (name, folder) = (shown(target.name()), target.quoted_as_folder());
                return Err(CommandError::No(format!("{name} is not a key. For the folder, write {folder}")));
            }
        }
        Ok(())
    }
}

/// One side of a comparison.
#[derive(Debug)]
struct Entries<'a> {
    client: &'a Client,
    target: &'a Target,
    /// Revision that the user has selected, or 0.
    revision: i64,
    pages: Option<Pages<'a>>,
    /// Entries that are read, but not compared yet.
    ready: VecDeque<KeyValue>,
    has_keys: bool,
}

impl Entries<'_> {
    async fn peek(&mut self) -> Result<Option<&KeyValue>, CommandError> {
        while self.ready.is_empty()
            && let Some(pages) = &mut self.pages
        {
            match pages.next().await {
                Ok(Some(page)) => self.ready = page.into(),
                Ok(None) => break,
                Err(error) => return Err(read_error(self.client, self.target, self.revision, error).await),
            }
            self.has_keys |= !self.ready.is_empty();
        }
        Ok(self.ready.front())
    }
}
