//! Selects the changes that lead from a snapshot to a target, and checks that overlapping objects agree.

use std::collections::VecDeque;

use super::{
    changes::Change,
    names::Object,
    target::{Cut, Target},
};
use crate::{
    base::proto::backup::{RevisionRecord, Row, StateDigest, TablesRecord},
    store::mvcc::{Position, Tables, buckets, row_digest, table_of},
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
    /// Log index of the last change, and digest of the rows.
    pub(super) index: u64,
    pub(super) sum: u64,
}

/// The state on the way to a target.
#[derive(Debug)]
pub(super) struct Replay {
    target: Cut,
    pub(super) position: Position,
    tables: TableState,
    /// The tables before the first change that seems to be after the target. The times of the tables come from several
    /// clocks, so a later revision can still be within the target.
    at_target: Option<TableState>,
    /// The revisions of the last object that follow the target. Its digest includes them.
    pub(super) later: Vec<RevisionRecord>,
    pub(super) proof: Option<Proof>,
}

/// The last digest of a leader that the replay has passed.
#[derive(Clone, Copy, Debug)]
pub(super) struct Proof {
    pub(super) revision: i64,
    pub(super) expected: StateDigest,
    /// Digest of the replayed tables at that point.
    pub(super) tables: u64,
}

impl Replay {
    /// Begins at a snapshot.
    pub(super) fn new(target: Cut, position: Position, rows: Tables, digest: Option<StateDigest>) -> Replay {
        let sum = rows.iter().map(|((bucket, key), value)| row_digest(bucket, key, value)).fold(0, u64::wrapping_add);
        let Position { index, revision, .. } = position;
        let tables = TableState { rows, exact_from: revision, ended_leases: Tables::new(), index, sum };
        let proof = digest.map(|expected| Proof { revision, expected, tables: sum });
        Replay { target, position, tables, at_target: None, later: Vec::new(), proof }
    }

    /// Returns the revisions of an object that are new and within the target.
    pub(super) fn apply(&mut self, object: &Object, changes: Vec<Change>) -> Vec<RevisionRecord> {
        let mut revisions = Vec::new();
        // Times go back in a timeline that has lost its markers, so the plan may reach too far.
        if !self.later.is_empty() {
            return revisions;
        }
        let is_ahead = object.to.covers(self.position);
        for change in changes {
            match change {
                Change::Revision(record, _) if record.revision > self.position.revision => {
                    let next = Position { revision: record.revision, millis: record.millis, ..self.position };
                    if !self.later.is_empty() || self.target.excludes(next) {
                        self.later.push(record);
                    } else {
                        (self.position, self.at_target) = (next, None);
                        revisions.push(record);
                    }
                }
                Change::Tables(TablesRecord { digest: Some(expected), .. }) if is_ahead => {
                    self.proof = Some(Proof { revision: object.to.revision, expected, tables: self.tables.sum });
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
        !self.later.is_empty()
            && matches!(self.target.target, Target::Time(_))
            && self.position.millis == 0
            && self.position.revision > snapshot.to.revision.max(self.target.window.after)
    }

    pub(super) fn into_tables(self) -> TableState {
        self.at_target.unwrap_or(self.tables)
    }

    fn apply_tables(&mut self, TablesRecord { index, millis, complete_at, rows, .. }: TablesRecord) {
        let revision = complete_at.unwrap_or(0).max(self.position.revision);
        let is_later = !self.later.is_empty() || self.target.excludes_tables(Position { index, revision, millis });
        if is_later && self.at_target.is_none() {
            self.at_target = Some(self.tables.clone());
        }
        let tables = &mut self.tables;
        tables.index = index;
        if tables.exact_from <= self.position.revision {
            tables.ended_leases.clear();
        }
        if let Some(revision) = complete_at {
            let before = std::mem::take(&mut tables.rows).into_iter();
            tables.ended_leases.extend(before.filter(|((bucket, _), _)| *bucket == buckets::LEASE));
            (tables.exact_from, tables.sum) = (revision, 0);
        }
        for Row { bucket, key, value } in rows {
            let Some(bucket) = table_of(&bucket, &key) else { continue };
            let before = match value.clone() {
                Some(value) => tables.rows.insert((bucket, key.clone()), value),
                None => tables.rows.remove(&(bucket, key.clone())),
            };
            let [added, removed] =
                [value, before].map(|value| value.map_or(0, |value| row_digest(bucket, &key, &value)));
            tables.sum = tables.sum.wrapping_add(added).wrapping_sub(removed);
        }
    }
}
