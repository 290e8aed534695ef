//! Compares the current keys with another state, in the order of the keys. Holds one page of each side in memory.

use std::{cmp::Ordering, collections::VecDeque};

use crate::{
    base::proto::{etcdserverpb::RangeRequest, mvccpb::KeyValue},
    cli::{
        client::{Client, CommandError},
        keys::{moment::read_error, pages::Pages, target::Target, targets::Targets, text::shown},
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

impl Source<'_> {
    pub(super) fn revision(self) -> Option<i64> {
        match self {
            Source::Revision(revision) | Source::Backup(revision, _) => Some(revision),
            Source::File(_) => None,
        }
    }
}

/// The keys that are compared. Two keys belong together if their names are equal after `origin` and `target`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sides<'a> {
    pub(super) source: Source<'a>,
    /// Key or folder in the source.
    pub(super) origin: &'a Target,
    /// Key or folder in the store.
    pub(super) target: &'a Target,
    /// The patterns of `--match`, if there are any.
    pub(super) selection: Option<&'a Targets>,
}

impl<'a> Sides<'a> {
    /// Selects two states of the same key or folder.
    pub(super) fn of(target: &'a Target, source: Source<'a>) -> Sides<'a> {
        Sides { source, origin: target, target, selection: None }
    }
}

/// A number of keys, and the size of their names and values.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Size {
    pub(super) keys: u64,
    pub(super) bytes: u64,
}

/// A key whose value or lease differs.
#[derive(Debug)]
pub(super) enum Difference {
    OnlyInSource(KeyValue),
    OnlyCurrent(KeyValue),
    Changed { source: KeyValue, current: KeyValue },
}

impl Difference {
    /// Returns the entry of the source, and the current one.
    pub(super) fn sides(&self) -> [Option<&KeyValue>; 2] {
        match self {
            Difference::OnlyInSource(source) => [Some(source), None],
            Difference::OnlyCurrent(current) => [None, Some(current)],
            Difference::Changed { source, current } => [Some(source), Some(current)],
        }
    }
}

/// The differences between a source and one revision of the store.
#[derive(Debug)]
pub(super) struct Comparison<'a> {
    sides: Sides<'a>,
    source: Entries<'a>,
    current: Entries<'a>,
    is_equal: fn(&KeyValue, &KeyValue) -> bool,
}

impl<'a> Comparison<'a> {
    /// Compares a source with the store at `revision`. Revision 0 is the current one.
    pub(super) fn new(client: &'a Client, sides: Sides<'a>, revision: i64) -> Comparison<'a> {
        let stored = |target, revision| Entries::new(client, target, revision, false, sides.selection);
        let source = match sides.source {
            Source::Revision(revision) => Entries { revision, ..stored(sides.origin, revision) },
            Source::Backup(_, entries) | Source::File(entries) => {
                let mut source = Entries { pages: None, ..stored(sides.origin, 0) };
                source.load(entries.iter().cloned());
                source
            }
        };
        let is_equal =
            |source: &KeyValue, current: &KeyValue| source.value == current.value && source.lease == current.lease;
        Comparison { sides, source, current: stored(sides.target, revision), is_equal }
    }

    /// Finds the keys that were written or deleted after a revision, even if their values are the same. Reads no values.
    pub(super) fn of_versions(client: &'a Client, target: &'a Target, revision: i64) -> Comparison<'a> {
        Comparison {
            sides: Sides::of(target, Source::Revision(revision)),
            source: Entries::new(client, target, revision, true, None),
            current: Entries::new(client, target, 0, true, None),
            is_equal: |source, current| source.mod_revision == current.mod_revision,
        }
    }

    /// Compares the keys of the source as if they had no leases. A difference still has the lease.
    pub(super) fn dropping_leases(mut self, drops_leases: bool) -> Comparison<'a> {
        if drops_leases {
            self.is_equal = |source, current| source.value == current.value && current.lease == 0;
        }
        self
    }

    /// Returns the next difference, or `None` after the last one.
    pub(super) async fn next(&mut self) -> Result<Option<Difference>, CommandError> {
        loop {
            // The source is read first, so its revision cannot be later than the current one.
            let order = match (self.source.peek().await?, self.current.peek().await?) {
                (Some(source), Some(current)) => source.cmp(current),
                (Some(_), None) => Ordering::Less,
                (None, _) => Ordering::Greater,
            };
            let source = if order.is_le() { self.source.ready.pop_front() } else { None };
            let current = if order.is_ge() { self.current.ready.pop_front() } else { None };
            return Ok(match (source, current) {
                (Some(source), Some(current)) if (self.is_equal)(&source, &current) => continue,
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

    /// Returns the sizes of the source and of the current keys, as far as they are read.
    pub(super) fn sizes(&self) -> [Size; 2] {
        [self.source.size, self.current.size]
    }

    /// Fails if the finished comparison has found no key on either side. The name is then probably wrong.
    pub(super) async fn check_name(&self) -> Result<(), CommandError> {
        let (client, target) = (self.source.client, self.sides.origin);
        let Some(past) = self.sides.source.revision() else { return Ok(()) };
        if self.sizes().iter().any(|size| size.keys > 0) {
            return Ok(());
        }
        let name = if target.name().is_empty() { "the store".to_owned() } else { shown(target.name()) };
        if target.is_folder() {
            let keys = if self.sides.selection.is_some() { "keys that match" } else { "keys" };
            return Err(CommandError::No(format!("{name} has no {keys}, neither now nor at revision {past}")));
        }
        let folder = Target::folder(target.name());
        for revision in [self.source.revision, 0] {
            // The user may lack the permission for the folder.
            let found = client.range(&RangeRequest { revision, count_only: true, ..folder.request() }).await;
            if found.is_ok_and(|found| found.count > 0) {
                let folder = target.quoted_as_folder();
                return Err(CommandError::No(format!("{name} is not a key. For the folder, write {folder}")));
            }
        }
        Err(CommandError::No(format!("{name} exists neither now nor at revision {past}")))
    }
}

/// One side of a comparison.
#[derive(Debug)]
struct Entries<'a> {
    client: &'a Client,
    target: &'a Target,
    selection: Option<&'a Targets>,
    /// Revision that the user has selected. In an error, 0 means that a new attempt can succeed.
    revision: i64,
    pages: Option<Pages<'a>>,
    /// Entries that are read, but not compared yet.
    ready: VecDeque<KeyValue>,
    size: Size,
}

impl<'a> Entries<'a> {
    fn new(
        client: &'a Client,
        target: &'a Target,
        revision: i64,
        keys_only: bool,
        selection: Option<&'a Targets>,
    ) -> Entries<'a> {
        Entries {
            client,
            target,
            selection,
            revision: 0,
            pages: Some(Pages::new(client, target, revision, keys_only)),
            ready: VecDeque::new(),
            size: Size::default(),
        }
    }

    /// Returns the name of the next entry, relative to the target.
    async fn peek(&mut self) -> Result<Option<&[u8]>, CommandError> {
        while self.ready.is_empty()
            && let Some(pages) = &mut self.pages
        {
            match pages.next().await {
                Ok(Some(page)) => self.load(page),
                Ok(None) => break,
                Err(error) => return Err(read_error(self.client, self.target, self.revision, error).await),
            }
        }
        Ok(self.ready.front().map(|entry| self.target.relative(&entry.key)))
    }

    fn load(&mut self, entries: impl IntoIterator<Item = KeyValue>) {
        let selection = self.selection;
        for entry in entries.into_iter().filter(|entry| selection.is_none_or(|it| it.admits(&entry.key))) {
            self.size.keys += 1;
            self.size.bytes += (entry.key.len() + entry.value.len()) as u64;
            self.ready.push_back(entry);
        }
    }
}
