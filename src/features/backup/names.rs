//! Names of timelines and objects. The names of one kind sort by their positions.

use std::{fmt, str::FromStr};

use serde::{Deserialize, Serialize};

use crate::store::mvcc::Position;

/// Highest revision in a name. It leaves room to add to a revision.
const NAMED_REVISION_MAX: i64 = i64::MAX - 1;

/// The history of one cluster between two restores.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Timeline {
    /// The lineage of the cluster, which every restore changes.
    pub(crate) lineage: u64,
    /// Starts at 1. A copy of the files of a cluster gets a higher one.
    pub(crate) branch: u32,
}

impl fmt::Display for Timeline {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}-{}", self.lineage, self.branch)
    }
}

impl FromStr for Timeline {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Timeline, &'static str> {
        let timeline = text.split_once('-').and_then(|(lineage, branch)| {
            Some(Timeline { lineage: u64::from_str_radix(lineage, 16).ok()?, branch: branch.parse().ok()? })
        });
        timeline.filter(|timeline| timeline.to_string() == text).ok_or("expected an id from revgate backup list")
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    Snapshot,
    Changes,
}

impl Kind {
    pub(super) fn folder(self) -> &'static str {
        match self {
            Kind::Snapshot => "snapshots",
            Kind::Changes => "changes",
        }
    }
}

/// An object of a timeline. The name contains all fields except `stored_bytes`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Object {
    pub(crate) kind: Kind,
    /// The state after the object.
    pub(crate) to: Position,
    /// The state before the changes. For a snapshot, the oldest revision and the oldest time of its history.
    pub(crate) from: Position,
    /// Time of the upload, in milliseconds since the Unix epoch.
    pub(crate) created_millis: u64,
    /// Size before compression.
    pub(crate) bytes: u64,
    /// Hash of the public keys; 0 if the object is not encrypted.
    pub(crate) recipients: u32,
    pub(crate) stored_bytes: u64,
}

impl Object {
    /// Returns the name inside the folder of its kind.
    pub(super) fn name(&self) -> String {
        let Object { to, from, created_millis, bytes, recipients, .. } = self;
        let content = if self.kind == Kind::Snapshot { ".db" } else { "" };
        let encryption = if *recipients == 0 { "" } else { ".age" };
        format!(
            "{}-{:019}-{}-{}-{}-{}-{created_millis}-{bytes}-{recipients}{content}.zst{encryption}",
            index_prefix(to.index),
            to.revision,
            to.millis,
            from.index,
            from.revision,
            from.millis
        )
    }

    /// Returns `None` for a file that is not an object of a backup.
    pub(super) fn parse(kind: Kind, name: &str, stored_bytes: u64) -> Option<Object> {
        let numbers: Option<Vec<u64>> = name.split('.').next()?.split('-').map(|text| text.parse().ok()).collect();
        let [index, revision, millis, from_index, from_revision, from_millis, created_millis, bytes, recipients] =
            numbers?.try_into().ok()?;
        let position = |index, revision: u64, millis| {
            let revision = revision.try_into().ok().filter(|revision| (1..=NAMED_REVISION_MAX).contains(revision))?;
            Some(Position { index, revision, millis })
        };
        let (to, from) = (position(index, revision, millis)?, position(from_index, from_revision, from_millis)?);
        let recipients = recipients.try_into().ok()?;
        let object = Object { kind, to, from, created_millis, bytes, recipients, stored_bytes };
        (object.name() == name && to.covers(from)).then_some(object)
    }
}

/// Returns a text that sorts after the names of all objects that end below a log index, and before the others.
pub(super) fn index_prefix(index: u64) -> String {
    format!("{index:020}")
}
