//! Writes the data file of a past state. No store runs meanwhile, so no lease expires and no revision is added.
//!
//! If an object is damaged, the restore begins again without it: an older snapshot or an overlapping object may serve.

use std::{
    cell::Cell,
    io,
    panic::resume_unwind,
    path::Path,
    sync::Arc,
    thread::{self, ScopedJoinHandle},
};

use super::{
    catalog::{Catalog, RestorePlan},
    encoding::damaged,
    error::BackupError,
    names::{Object, Timeline},
    origin::Origin,
    reader::{Progress, Reader},
    replay::{Overlaps, Proof, Replay, TableState},
    selection::Selection,
    target::{Cut, ExactState, Target, shown},
};
use crate::{
    base::proto::backup::StateDigest,
    store::{
        bolt::{self, Db},
        disk::{Disk, OpenMode, UnsyncedDisk},
        lease,
        mvcc::{self, BucketWrite, Position},
    },
};

/// Address space for the file, in bytes.
const REBUILD_MAP_BYTES: u64 = 1 << 40;
/// Size of the changes from which on they are committed, in bytes.
const REBUILD_COMMIT_BYTES: u64 = 4 << 20;
/// Number of downloaded bytes after which a sync begins.
const SYNC_STEP_BYTES: u64 = 64 << 20;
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
    pub(crate) state: ExactState,
    /// Time until which the timeline is whole, if the state is its last one.
    pub(crate) whole_millis: Option<u64>,
    /// Revision at which the state has matched a digest of the leader. Earlier releases record none.
    pub(crate) proven_revision: Option<i64>,
    /// True if the timeline, or one of the objects, is encrypted.
    pub(crate) is_encrypted: bool,
    pub(crate) warnings: Vec<String>,
}

impl Rebuilt {
    pub(crate) fn origin(&self) -> Origin {
        Origin { is_encrypted: self.is_encrypted, ..Origin::new(self.timeline, self.revision) }
    }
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
        let Selection { catalog, target, note, .. } = selection;
        // The older objects narrow the revisions that a refusal names.
        let target = &Cut::locate(*target, catalog).or_else(|_| Cut::locate(*target, &self.complete(catalog)?))?;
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
                (catalog, is_complete) = (self.complete(&catalog)?, true);
                problems.iter().for_each(|(_, object)| catalog.remove(object));
                continue;
            }
            let Some(plan) = plan else { break };
            // A refusal must not wait for the download.
            if !target.excludes(catalog.end) {
                target.check_time(&catalog, catalog.end, None, self.now())?;
            }
            match self.follow(&catalog, (&plan, *target), (&disk, path), progress) {
                Ok(mut rebuilt) => {
                    let skipped = problems.iter().map(|(error, _)| format!("{error}; the restore did not use it"));
                    rebuilt.warnings.extend(skipped);
                    rebuilt.warnings.extend(note.clone());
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
        Err(match (self.refusal(&catalog, *target, &problems), note) {
            // Another timeline may be intact.
            (BackupError::Refused(reason), Some(note)) if catalog.snapshots.is_empty() => {
                BackupError::Refused(format!("{reason}; {note}"))
            }
            (refusal, _) => refusal,
        })
    }

    /// Lists the objects of a timeline. Omits objects newer than a catalog, because its marker does not describe them.
    pub(super) fn complete(&self, recent: &Catalog) -> Result<Catalog, BackupError> {
        let mut all = self.catalog(recent.timeline, true)?;
        if all.snapshots.first().is_some_and(|first| recent.end.covers(first.to)) {
            all.snapshots.retain(|object| recent.end.covers(object.to));
            all.changes.retain(|object| recent.end.covers(object.to));
            all.end = recent.end;
        }
        Ok(all.with_marker(recent.marker.clone()))
    }

    /// Explains why a target cannot be restored, and names the nearest revision that can.
    fn refusal(&self, catalog: &Catalog, target: Cut, problems: &[Failure]) -> BackupError {
        let ranges = catalog.ranges();
        let mut reasons = Vec::from_iter(problems.iter().map(|(error, _)| error.to_string()));
        let is_ahead = matches!(target.target, Target::Revision(revision) if revision > catalog.end.revision);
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
        if reasons.is_empty() {
            reasons.push("the backup lacks the objects of that state".into());
        }
        let (target, timeline, reasons) = (target.target, catalog.timeline, reasons.join("; "));
        BackupError::Refused(format!(
            "cannot restore {target} from timeline {timeline}: {reasons}. {first_advice}{advice}"
        ))
    }

    fn follow(
        &self,
        catalog: &Catalog,
        (plan, target): (&RestorePlan, Cut),
        (disk, path): (&Arc<dyn Disk>, &Path),
        progress: Progress<'_>,
    ) -> Result<Rebuilt, Box<Failure>> {
        let (RestorePlan { snapshot, changes }, timeline) = (plan, catalog.timeline);
        let (current, total) =
            (Cell::new(snapshot), changes.iter().fold(snapshot.bytes, |sum, o| sum.saturating_add(o.bytes)));
        let write = || {
            let (db, digest) =
                self.write_snapshot((timeline, snapshot), (disk, path), &|done| progress(done, total))?;
            let mut replay = Replay::new(target, snapshot.to, mvcc::read_tables(&db.read()?)?, digest);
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
            let rebuilt = self.finish(&db, catalog, (plan, target), replay)?;
            db.close()?;
            Ok(rebuilt)
        };
        write().map_err(|error| Box::new((error, *current.get())))
    }

    /// Checks the replayed state, and completes its file.
    fn finish(
        &self,
        db: &Db,
        catalog: &Catalog,
        (plan, target): (&RestorePlan, Cut),
        replay: Replay,
    ) -> Result<Rebuilt, BackupError> {
        let (snapshot, timeline) = (&plan.snapshot, catalog.timeline);
        let refuse = |reason: String| {
            Err(BackupError::Refused(format!("cannot restore {} from timeline {timeline}: {reason}", target.target)))
        };
        let proof = replay.proof.filter(|_| self.checks_digest);
        if let Some(Proof { revision, expected, tables }) = proof
            && expected != (StateDigest { keys: mvcc::keys_digest(&db.read()?, &replay.later, revision)?, tables })
        {
            return refuse(format!(
                "revision {revision} does not match the digest that the leader has recorded. Restore an earlier revision, \
                 or accept the difference with --skip-digest-check"
            ));
        }
        let mut next_millis = replay.later.first().map(|next| next.millis);
        if target.excludes(snapshot.to) {
            let (revision, millis) = revision_in_history(db, target)?;
            mvcc::truncate(db, revision)?;
            next_millis = Some(millis);
        }
        if replay.is_uncertain(snapshot) {
            return Err(no_times(target.target));
        }
        let reached @ Position { revision, millis, .. } = Position::of_file(&db.read()?)?;
        if let Some(fork) = catalog.fork().filter(|fork| *fork <= revision && *fork >= snapshot.to.revision) {
            return refuse(format!("two copies of a cluster have written revision {fork}. Use another --timeline"));
        }
        target.check_time(catalog, reached, next_millis, self.now())?;
        let tables = replay.into_tables();
        let state =
            ExactState { revision, snapshot_index: snapshot.to.index, index: tables.index, sum: tables.sum as u32 };
        if matches!(target.target, Target::Exact(wanted) if wanted != state) {
            return refuse("the objects lead to another state. Check the options, or restore all members again".into());
        }
        let mut warnings = write_tables(db, tables, revision)?;
        warnings.extend(self.doubt(catalog, target.target, next_millis).warnings());
        catalog.marker.iter().try_for_each(|marker| mvcc::write_spans(db, &marker.spans, revision))?;
        Ok(Rebuilt {
            timeline,
            revision,
            millis: Some(millis).filter(|millis| *millis > 0),
            state,
            whole_millis: catalog.whole_until(self.now()).filter(|_| revision == catalog.end.revision),
            proven_revision: proof.map(|proof| proof.revision),
            is_encrypted: catalog.marker.as_ref().is_some_and(|marker| marker.is_encrypted)
                || plan.changes.iter().chain([snapshot]).any(|object| object.recipients != 0),
            warnings,
        })
    }

    /// Downloads a snapshot, in place of any earlier attempt, and opens it.
    pub(super) fn write_snapshot(
        &self,
        (timeline, snapshot): (Timeline, &Object),
        (disk, path): (&Arc<dyn Disk>, &Path),
        progress: &dyn Fn(u64),
    ) -> Result<(Db, Option<StateDigest>), BackupError> {
        let failed = |action| move |source: io::Error| BackupError::Io { action, path: path.to_owned(), source };
        if disk.exists(path).map_err(failed("check for"))? {
            disk.remove(path).map_err(failed("remove"))?;
        }
        let file = disk.open(path, OpenMode::CreateNew).map_err(failed("create"))?;
        let digest = thread::scope(|scope| {
            // Syncs beside the download leave little for the final one.
            let (mut syncing, mut synced) = (None::<ScopedJoinHandle<'_, io::Result<()>>>, 0);
            let finish = |sync: Option<ScopedJoinHandle<'_, io::Result<()>>>| {
                sync.map_or(Ok(()), |sync| sync.join().unwrap_or_else(|panic| resume_unwind(panic)))
                    .map_err(failed("sync"))
            };
            let digest = self.read_snapshot((timeline, snapshot), &mut |chunk, offset| {
                progress(offset);
                if offset >= synced + SYNC_STEP_BYTES && syncing.as_ref().is_none_or(ScopedJoinHandle::is_finished) {
                    finish(syncing.take())?;
                    (syncing, synced) = (thread::Builder::new().spawn_scoped(scope, || file.sync_data()).ok(), offset);
                }
                file.write_all_at(chunk, offset).map_err(failed("write"))
            });
            finish(syncing).and(digest)
        })?;
        drop(file);
        let db = Db::open(Arc::clone(disk), path, &bolt::Options { map_bytes_max: REBUILD_MAP_BYTES })?;
        if Position::of_file(&db.read()?)? != snapshot.to {
            return Err(damaged(&self.bucket.url_of(timeline, snapshot), "its content does not match its name"));
        }
        Ok((db, digest))
    }
}

/// Returns the revision of a target and, for a time, the time of the next revision.
fn revision_in_history(db: &Db, Cut { target, window }: Cut) -> Result<(i64, u64), BackupError> {
    let tx = db.read()?;
    let oldest = mvcc::history_start(&tx)?.0;
    match target {
        Target::Revision(revision) | Target::Exact(ExactState { revision, .. }) if revision >= oldest => {
            Ok((revision, 0))
        }
        Target::Time(millis) => mvcc::stored_revision_at(&tx, millis, window)?.ok_or_else(|| no_times(target)),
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
