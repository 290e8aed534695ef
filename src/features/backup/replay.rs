//! Selects the changes that lead from a snapshot to a target, and checks that overlapping objects agree.

use std::collections::VecDeque;

use super::{catalog::Target, changes::Change, names::Object};
use crate::{
    mvcc::{Position, Tables, buckets, table_of},
    proto::backup::{RevisionRecord, Row, TablesRecord},
};

/// Number of revisions over which overlaps are compared.
const COMPARED_REVISIONS_MAX: usize = 1 << 20;

/// Hashes of the newest revisions. An old and a new leader may both upload a revision.
#[derive(Debug, Default)]
pub(super) struct Overlaps {
    last: i64,
    hashes: VecDeque<u64>,
}

impl Overlaps {
    /// Adds the revisions of an object. The error describes the first one that an earlier object had with another content.
    pub(super) fn check(&mut self, changes: &[Change], url: &str) -> Result<(), String> {
        for change in changes {
            let Change::Revision(RevisionRecord { revision, .. }, hash) = change else { continue };
            if let Ok(age) = usize::try_from(self.last - revision) {
                if self.hashes.get(age).is_some_and(|earlier| earlier != hash) {
                    return Err(format!(
                        "{url} and an earlier object differ in revision {revision}: two copies of one cluster have \
                         used the same URL"
                    ));
                }
                continue;
            }
            self.hashes.truncate(if *revision == self.last + 1 { COMPARED_REVISIONS_MAX } else { 0 });
            self.hashes.push_front(*hash);
            self.last = *revision;
        }
        Ok(())
    }
}

/// Leases, users and roles.
#[derive(Clone, Debug, Default)]
pub(super) struct TableState {
    pub(super) rows: Tables,
    /// Revision from which on the rows are exact. Until then, they are ahead of the keys.
    pub(super) exact_from: i64,
    /// Leases that end before that revision.
    pub(super) ended_leases: Tables,
}

/// The state on the way to a target.
#[derive(Debug)]
pub(super) struct Replay {
    target: Target,
    pub(super) position: Position,
    tables: TableState,
    /// The tables before the first change that seems to be after the target. The times of the tables come from several
    /// clocks, so a later revision can still be within the target.
    at_target: Option<TableState>,
    is_past_target: bool,
}

impl Replay {
    /// Begins at the position of a file whose tables are those of revision `exact_from`.
    pub(super) fn new(target: Target, position: Position, rows: Tables, exact_from: i64) -> Replay {
        let tables = TableState { rows, exact_from, ended_leases: Tables::new() };
        Replay { target, position, tables, at_target: None, is_past_target: false }
    }

    /// Returns the revisions of an object that are new and within the target.
    pub(super) fn apply(&mut self, object: &Object, changes: Vec<Change>) -> Vec<RevisionRecord> {
        let mut revisions = Vec::new();
        for change in changes {
            match change {
                _ if self.is_past_target => break,
                Change::Revision(record, _) if record.revision > self.position.revision => {
                    let next = Position { revision: record.revision, millis: record.millis, ..self.position };
                    self.is_past_target = self.target.excludes(next);
                    if !self.is_past_target {
                        (self.position, self.at_target) = (next, None);
                        revisions.push(record);
                    }
                }
                Change::Tables(record) if record.index > self.position.index => self.apply_tables(record),
                _ => {}
            }
        }
        self.position.index = self.position.index.max(object.to.index);
        revisions
    }

    /// Returns true if the target is a time, and the last revision may be later because it has no time.
    pub(super) fn is_uncertain(&self, snapshot: &Object) -> bool {
        self.is_past_target
            && matches!(self.target, Target::Time(_))
            && self.position.millis == 0
            && self.position.revision > snapshot.to.revision
    }

    pub(super) fn into_tables(self) -> TableState {
        self.at_target.unwrap_or(self.tables)
    }

    fn apply_tables(&mut self, TablesRecord { millis, complete_at, rows, .. }: TablesRecord) {
        let revision = complete_at.unwrap_or(0).max(self.position.revision);
        if self.at_target.is_none() && self.target.excludes(Position { index: 0, revision, millis }) {
            self.at_target = Some(self.tables.clone());
        }
        if self.tables.exact_from <= self.position.revision {
            self.tables.ended_leases.clear();
        }
        if let Some(revision) = complete_at {
            let before = std::mem::take(&mut self.tables.rows).into_iter();
            self.tables.ended_leases.extend(before.filter(|((bucket, _), _)| *bucket == buckets::LEASE));
            self.tables.exact_from = revision;
        }
        for Row { bucket, key, value } in rows {
            let Some(bucket) = table_of(&bucket, &key) else { continue };
            match value {
                Some(value) => self.tables.rows.insert((bucket, key), value),
                None => self.tables.rows.remove(&(bucket, key)),
            };
        }
    }
}
