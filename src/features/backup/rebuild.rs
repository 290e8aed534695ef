//! Writes the data file of a past state. No store runs meanwhile, so no lease expires and no revision is added.
//!
//! If an object is damaged, the restore begins again without it: an older snapshot or an overlapping object may serve.

use std::{cell::Cell, io, path::Path, sync::Arc};

use super::{
    catalog::{Catalog, RestorePlan, Target},
    encoding::damaged,
    error::BackupError,
    names::{Object, Timeline},
    reader::{Progress, Reader},
    replay::{Overlaps, Replay, TableState},
    selection::Selection,
};
use crate::{
    bolt::{self, Db},
    disk::{Disk, OpenMode, UnsyncedDisk},
    input::format_time,
    lease,
    mvcc::{self, BucketWrite, Position},
};

/// Address space for the file, in bytes.
const REBUILD_MAP_BYTES: u64 = 1 << 40;
/// Size of the changes from which on they are committed, in bytes.
const REBUILD_COMMIT_BYTES: u64 = 4 << 20;
/// TTL of a lease of which the backup has only the id, in seconds.
const UNKNOWN_TTL_SECS: i64 = 60;
/// Number of unusable objects after which a restore gives up.
const UNUSABLE_OBJECTS_MAX: usize = 8;

/// The state in a rebuilt file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Rebuilt {
    pub(crate) timeline: Timeline,
    pub(crate) revision: i64,
    /// Time of the revision, in milliseconds since the Unix epoch.
    pub(crate) millis: Option<u64>,
    /// True if the last object was encrypted.
    pub(crate) is_encrypted: bool,
    pub(crate) warnings: Vec<String>,
}

/// An error, and the object that was being read.
type Failure = (BackupError, Object);

impl Reader {
    /// Creates a data file with the selected state. The file is not synced.
    pub(crate) fn rebuild(
        &self,
        selection: &Selection,
        (disk, path): (&Arc<dyn Disk>, &Path),
        progress: Progress<'_>,
    ) -> Result<Rebuilt, BackupError> {
        let Selection { catalog, target, others, .. } = selection;
        let disk: Arc<dyn Disk> = Arc::new(UnsyncedDisk(Arc::clone(disk)));
        // Listing the changes of many days takes long, and most restores need only the newest.
        let mut is_complete = false;
        let (mut catalog, mut problems) = (catalog.clone(), Vec::new());
        while problems.len() < UNUSABLE_OBJECTS_MAX {
            let plan = catalog.plan(*target);
            let is_usual = plan.as_ref().is_some_and(|plan| {
                Some(&plan.snapshot) == selection.catalog.snapshots.last() && !target.precedes(&plan.snapshot)
            });
            if !(is_complete || (is_usual && problems.is_empty())) {
                (catalog, is_complete) = (self.catalog(catalog.timeline, true)?, true);
                problems.iter().for_each(|(_, object)| catalog.remove(object));
                continue;
            }
            let Some(plan) = plan else { break };
            match self.follow(catalog.timeline, (&plan, *target), (&disk, path), progress) {
                Ok(mut rebuilt) => {
                    let skipped = problems.iter().map(|(error, _)| format!("{error}; the restore did not use it"));
                    rebuilt.warnings.extend(skipped);
                    rebuilt.warnings.extend((*others > 0).then(|| {
                        format!("the backup has {} timelines: to use another one, see revgate backup list", others + 1)
                    }));
                    return Ok(rebuilt);
                }
                Err(failure) => match failure.0 {
                    BackupError::Damaged { .. } | BackupError::Encrypted { has_identity: true, .. } => {
                        catalog.remove(&failure.1);
                        problems.push(*failure);
                    }
                    error => return Err(error),
                },
            }
        }
        Err(self.refusal(&catalog, *target, &problems))
    }

    /// Explains why a target cannot be restored, and names the nearest revision that can.
    fn refusal(&self, catalog: &Catalog, target: Target, problems: &[Failure]) -> BackupError {
        let ranges = catalog.ranges();
        let mut reasons = Vec::from_iter(problems.iter().map(|(error, _)| error.to_string()));
        let is_ahead = matches!(target, Target::Revision(revision) if revision > catalog.end.revision);
        let advice = match ranges.iter().rfind(|(first, _)| !target.excludes(*first)) {
            _ if problems.len() >= UNUSABLE_OBJECTS_MAX => "Run revgate backup verify to see what is left".into(),
            Some((_, last)) => {
                // A range continues in the history of a later snapshot, whose first revision may have no time.
                let seam = catalog.last_end_before(target).filter(|_| target.excludes(*last));
                reasons.extend(seam.map(|_| "the uploaded changes are interrupted at that time".to_owned()));
                let (last, which) = seam.map_or((*last, "revision"), |end| (end, "earlier revision"));
                format!("The last {which} that can be restored is {}: use --revision {}", shown(last), last.revision)
            }
            None if ranges.is_empty() => "No revision can be restored".into(),
            None => format!("The first revision that can be restored is {}", shown(ranges[0].0)),
        };
        if is_ahead {
            reasons.push(format!("the timeline ends at revision {}", catalog.end.revision));
        } else if ranges.first().is_some_and(|(first, _)| target.excludes(*first)) {
            reasons.push("the timeline begins later".into());
        } else if problems.is_empty() {
            reasons.extend(catalog.gaps(&self.bucket));
        }
        // An earlier revision would drop changes that are probably intact.
        let lacks_key = problems.iter().any(|(error, _)| matches!(error, BackupError::Encrypted { .. }));
        let first_advice = match lacks_key {
            true => "If the recipients have changed, give --identity once for each key. Only if that key is lost: ",
            false => "",
        };
        let (timeline, reasons) = (catalog.timeline, reasons.join("; "));
        BackupError::Refused(format!(
            "cannot restore {target} from timeline {timeline}: {reasons}. {first_advice}{advice}"
        ))
    }

    fn follow(
        &self,
        timeline: Timeline,
        (plan, target): (&RestorePlan, Target),
        (disk, path): (&Arc<dyn Disk>, &Path),
        progress: Progress<'_>,
    ) -> Result<Rebuilt, Box<Failure>> {
        let RestorePlan { snapshot, changes } = plan;
        let (current, total) =
            (Cell::new(snapshot), changes.iter().fold(snapshot.bytes, |sum, o| sum.saturating_add(o.bytes)));
        let write = || {
            let db = self.write_snapshot((timeline, snapshot), (disk, path), &|done| progress(done, total))?;
            if target.excludes(snapshot.to) {
                mvcc::truncate(&db, revision_in_history(&db, target)?)?;
            }
            let tx = db.read()?;
            let mut replay =
                Replay::new(target, Position::of_file(&tx)?, mvcc::read_tables(&tx)?, snapshot.to.revision);
            drop(tx);
            let (mut overlaps, mut pending) = (Overlaps::default(), Vec::new());
            let (mut done, mut committed) = (snapshot.bytes, snapshot.bytes);
            for (object, content) in self.read_changes(timeline, changes) {
                current.set(object);
                let content = content?;
                overlaps
                    .check(&content, &self.bucket.url_of(timeline, object))
                    .map_err(|conflict| BackupError::Refused(format!("{conflict}. Restore an earlier revision")))?;
                pending.extend(replay.apply(object, content));
                done += object.bytes;
                if done - committed >= REBUILD_COMMIT_BYTES {
                    mvcc::append(&db, &std::mem::take(&mut pending))?;
                    committed = done;
                }
                progress(done, total);
            }
            mvcc::append(&db, &pending)?;
            if replay.is_uncertain(snapshot) {
                return Err(no_times(target));
            }
            let Position { revision, millis, .. } = replay.position;
            let warnings = write_tables(&db, replay.into_tables(), revision)?;
            db.close()?;
            let is_encrypted = current.get().recipients != 0;
            Ok(Rebuilt {
                timeline,
                revision,
                millis: Some(millis).filter(|millis| *millis > 0),
                is_encrypted,
                warnings,
            })
        };
        write().map_err(|error| Box::new((error, *current.get())))
    }

    /// Downloads a snapshot, in place of any earlier attempt, and opens it.
    fn write_snapshot(
        &self,
        (timeline, snapshot): (Timeline, &Object),
        (disk, path): (&Arc<dyn Disk>, &Path),
        progress: &dyn Fn(u64),
    ) -> Result<Db, BackupError> {
        let failed = |action| move |source: io::Error| BackupError::Io { action, path: path.to_owned(), source };
        if disk.exists(path).map_err(failed("check for"))? {
            disk.remove(path).map_err(failed("remove"))?;
        }
        let file = disk.open(path, OpenMode::CreateNew).map_err(failed("create"))?;
        self.read_snapshot((timeline, snapshot), &mut |chunk, offset| {
            progress(offset);
            file.write_all_at(chunk, offset).map_err(failed("write"))
        })?;
        drop(file);
        let db = Db::open(Arc::clone(disk), path, &bolt::Options { map_bytes_max: REBUILD_MAP_BYTES })?;
        if Position::of_file(&db.read()?)? != snapshot.to {
            return Err(damaged(&self.bucket.url_of(timeline, snapshot), "its content does not match its name"));
        }
        Ok(db)
    }
}

fn revision_in_history(db: &Db, target: Target) -> Result<i64, BackupError> {
    let tx = db.read()?;
    let oldest = mvcc::history_start(&tx)?.0;
    match target {
        Target::Revision(revision) if revision >= oldest => Ok(revision),
        Target::Time(millis) => mvcc::stored_revision_at(&tx, millis)?.ok_or_else(|| no_times(target)),
        _ => Err(BackupError::Refused(format!("cannot restore {target}: the history begins at revision {oldest}"))),
    }
}

fn no_times(target: Target) -> BackupError {
    BackupError::Refused(format!("cannot restore {target}: the revisions around it have no time. Use --revision"))
}

/// Stores the tables for a revision. Returns warnings.
fn write_tables(db: &Db, mut tables: TableState, revision: i64) -> Result<Vec<String>, BackupError> {
    let mut warnings = Vec::new();
    if tables.exact_from > revision {
        warnings.push(format!("leases, users and roles are those of the later revision {}", tables.exact_from));
        // A key whose lease is missing would never expire.
        let name = |BucketWrite { bucket, key, .. }| (bucket, key);
        let is_missing = |id| !tables.rows.contains_key(&name(lease::stored(id, 0)));
        let mut unknown = 0;
        for id in mvcc::attached_leases(&db.read()?, is_missing)? {
            let guess = lease::stored(id, UNKNOWN_TTL_SECS);
            let known = tables.ended_leases.remove(&name(guess.clone()));
            unknown += usize::from(known.is_none());
            tables.rows.extend(known.or(guess.value.clone()).map(|value| (name(guess), value)));
        }
        if unknown > 0 {
            warnings.push(format!("{unknown} leases had ended by then, and get a TTL of {UNKNOWN_TTL_SECS} s"));
        }
    }
    mvcc::write_tables(db, &tables.rows)?;
    Ok(warnings)
}

/// Formats a revision with its time.
fn shown(Position { revision, millis, .. }: Position) -> String {
    if millis == 0 { revision.to_string() } else { format!("{revision} ({})", format_time(millis)) }
}
