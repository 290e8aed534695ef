//! Creates the data dir of a new member from a snapshot or a data file.
//!
//! The files are written to a temporary directory, which is renamed at the end, so that a data dir never contains an
//! incomplete member. After an interrupted restore, the module `data_dir` refuses to start a member.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use super::{
    check::{check_checksums, check_contents},
    error::OfflineError,
    etcd_source,
    input_file::InputFile,
    unpack::input_name,
};
use crate::{
    base::{
        clock::{Clock, SystemClock},
        config::{AUTH_TOKEN_TTL_DEFAULT, InitialCluster},
        metrics::Metrics,
    },
    features::backup::{Origin, Progress},
    server::{
        engine::MAP_BYTES_MIN,
        error::MemberError,
        identity,
        layout::{self, MEMBER_DIR, UNFINISHED_MEMBER_DIR},
        start_check,
        stored_state::StoredState,
    },
    store::{
        auth::{AuthStore, SimpleTokens, Tokens},
        bolt::{self, Db},
        disk::{Disk, OpenMode, create_store_dir},
        lease::Lessor,
        mvcc::{self, JumpPlan, RevisionBump, StoreOptions, buckets},
    },
};

/// Directory that a new ext4 file system contains.
const LOST_AND_FOUND: &str = "lost+found";

/// Source and target of a restore, and identity of the new member.
#[derive(Clone, Debug)]
pub(crate) struct RestoreOptions {
    /// The snapshot or data file.
    pub(crate) file: PathBuf,
    /// The data dir to create.
    pub(crate) data_dir: PathBuf,
    /// The directory in which the member will create its log, if it is not in the data dir.
    pub(crate) wal_dir: Option<PathBuf>,
    /// The directory of etcd's log, if it is not beside the file.
    pub(crate) source_wal_dir: Option<PathBuf>,
    pub(crate) name: String,
    /// All members of the new cluster, including the one with this name.
    pub(crate) members: InitialCluster,
    pub(crate) cluster_token: String,
    pub(crate) jump: JumpPlan,
    /// True to skip the check of the hash, or of the structure if the file has no hash.
    pub(crate) skip_hash_check: bool,
    /// True to restore a data file without comparing it with its log.
    pub(crate) skip_log_check: bool,
}

/// Result of a restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RestoreReport {
    pub(crate) member_id: u64,
    pub(crate) cluster_id: u64,
    /// Revisions before and after the restore.
    pub(crate) revisions: RevisionBump,
    pub(crate) jump: JumpPlan,
    /// True if the file is a snapshot with a hash.
    pub(crate) has_hash: bool,
    /// True if the file was compared with the log of etcd, and contains all its writes.
    pub(crate) matches_log: bool,
    /// Number of alarms of the new members in the file. They stay raised.
    pub(crate) alarms: u64,
}

/// Creates a data dir with which `revgate serve` can start. All files are synced when this returns.
pub(crate) fn restore_file(
    disk: &Arc<dyn Disk>,
    options: &RestoreOptions,
    progress: Progress<'_>,
) -> Result<RestoreReport, OfflineError> {
    check_targets(&**disk, options)?;
    // The file system of the data dir has space for the data. The temporary directory is often small, or in memory.
    let scratch = options.data_dir.ancestors().find(|dir| disk.exists(dir).unwrap_or(false));
    let input = InputFile::open_with_scratch(disk, &options.file, scratch.unwrap_or(Path::new(".")))?;
    let matches_log =
        !options.skip_log_check && etcd_source::check_log(&**disk, &input, options.source_wal_dir.as_deref())?;
    if !matches_log && !options.skip_log_check {
        etcd_source::check_own_log(&**disk, &input)?;
    }
    mvcc::check_jump(&input.tx, options.jump)?;
    if !options.skip_hash_check {
        input.check_hash()?;
        if !input.has_hash {
            check_structure(&input, input_name(&options.file))?;
        } else if let all @ [first, ..] = &check_checksums(&input)[..] {
            // The hash shows only that the file is unchanged since it was saved.
            let path = input_name(&options.file).to_owned();
            return Err(OfflineError::DamagedContents { path, first: first.clone(), findings: all.len() as u64 });
        }
    }
    if let (members @ 2.., 1) = (identity::member_count(&input.tx), options.members.len()) {
        tracing::warn!(
            members,
            "the file belongs to a cluster, and this restore creates a separate store: stop all members of that \
             cluster before clients write to it; see docs/backups.md#restore-the-data-of-a-cluster"
        );
    }
    let copy = |path: &Path| {
        let file = disk.open(path, OpenMode::CreateNew).map_err(failed(path, "create"))?;
        input.copy_to(&*file, path, progress).map(|()| ((), options.jump, Origin::of_file(&input.tx)))
    };
    match build(disk, options, copy) {
        Ok(((), report)) => Ok(RestoreReport { has_hash: input.has_hash, matches_log, ..report }),
        Err(error) if !disk.exists(&options.data_dir.join(UNFINISHED_MEMBER_DIR)).unwrap_or(true) => Err(error),
        Err(error) => Err(OfflineError::Unfinished { unfinished: options.data_dir.clone(), source: Box::new(error) }),
    }
}

/// Checks that the directories of the new member are empty.
pub(super) fn check_targets(disk: &dyn Disk, options: &RestoreOptions) -> Result<(), OfflineError> {
    check_target(disk, &options.data_dir)?;
    separate_wal_dir(options)?.map_or(Ok(()), |dir| check_target(disk, dir))
}

fn separate_wal_dir(options: &RestoreOptions) -> Result<Option<&Path>, OfflineError> {
    start_check::separate_wal_dir(&options.data_dir, options.wal_dir.as_deref())
        .map_err(|error| OfflineError::WalDir(error.to_string()))
}

fn failed(path: &Path, action: &'static str) -> impl FnOnce(io::Error) -> OfflineError + use<> {
    let path = path.to_owned();
    move |source| OfflineError::Io { path, action, source }
}

fn check_target(disk: &dyn Disk, dir: &Path) -> Result<(), OfflineError> {
    let failed = |source| OfflineError::Io { path: dir.to_owned(), action: "read", source };
    let is_empty = |dir: &PathBuf| disk.list(dir).is_ok_and(|paths| paths.is_empty());
    // A failed restore from a backup leaves only directories.
    let is_mark = |path: &Path| {
        path.ends_with(UNFINISHED_MEMBER_DIR) && disk.list(path).is_ok_and(|dirs| dirs.iter().all(is_empty))
    };
    if disk.exists(dir).map_err(failed)?
        && disk.list(dir).map_err(failed)?.iter().any(|path| !path.ends_with(LOST_AND_FOUND) && !is_mark(path))
    {
        return Err(OfflineError::NotEmpty { path: dir.to_owned() });
    }
    Ok(())
}

fn check_structure(input: &InputFile, path: &Path) -> Result<(), OfflineError> {
    let report = check_contents(input)?;
    let Some(first) = report.findings.first() else { return Ok(()) };
    Err(OfflineError::DamagedContents {
        path: path.to_owned(),
        first: first.to_string(),
        findings: report.findings_total,
    })
}

/// Creates the data dir. `write` creates the data file, and returns a result, the jump, and the origin of the file.
pub(super) fn build<T>(
    disk: &Arc<dyn Disk>,
    options: &RestoreOptions,
    write: impl FnOnce(&Path) -> Result<(T, JumpPlan, Option<Origin>), OfflineError>,
) -> Result<(T, RestoreReport), OfflineError> {
    // The directory `member` must not exist before the restore is complete.
    let member_dir = layout::resolve(&options.data_dir.join(MEMBER_DIR));
    if let Some(dir) = separate_wal_dir(options)?.filter(|dir| !layout::resolve(dir).starts_with(&member_dir)) {
        create_store_dir(&**disk, dir, dir).map_err(failed(dir, "create"))?;
    }
    let unfinished = &options.data_dir.join(UNFINISHED_MEMBER_DIR);
    let snap_dir = unfinished.join("snap");
    for dir in [&snap_dir, &unfinished.join("wal")] {
        create_store_dir(&**disk, &options.data_dir, dir).map_err(failed(dir, "create"))?;
    }
    let db_path = snap_dir.join("db");
    let (written, jump, origin) = write(&db_path)?;
    let report = prepare(disk, &db_path, (jump, origin), options)?;
    let file = disk.open(&db_path, OpenMode::ReadWrite).map_err(failed(&db_path, "open"))?;
    file.sync_all().map_err(failed(&db_path, "sync"))?;
    for dir in [&snap_dir, unfinished] {
        disk.sync_dir(dir).map_err(failed(dir, "sync"))?;
    }
    let member_dir = options.data_dir.join(MEMBER_DIR);
    disk.rename(unfinished, &member_dir).map_err(failed(&member_dir, "rename the new files to"))?;
    disk.sync_dir(&options.data_dir).map_err(failed(&options.data_dir, "sync"))?;
    Ok((written, report))
}

/// Turns the copied data file into the data file of a new member.
fn prepare(
    disk: &Arc<dyn Disk>,
    db_path: &Path,
    (jump, origin): (JumpPlan, Option<Origin>),
    options: &RestoreOptions,
) -> Result<RestoreReport, OfflineError> {
    let db = Db::open(Arc::clone(disk), db_path, &bolt::Options { map_bytes_max: MAP_BYTES_MIN })?;
    let revisions = mvcc::prepare_new_member(&db, jump)?;
    origin.iter().try_for_each(|origin| origin.store(&db))?;
    let (member_id, cluster_id) = identity::create(&db, &options.name, &options.members, &options.cluster_token)?;
    let tx = db.read()?;
    let mut alarms = 0;
    if let Some(bucket) = tx.bucket(buckets::ALARM)? {
        let mut cursor = bucket.cursor();
        while cursor.next()?.is_some() {
            alarms += 1;
        }
    }
    drop(tx);
    check_start(&db).map_err(|error| OfflineError::Unusable {
        path: input_name(&options.file).to_owned(),
        reason: error.to_string(),
    })?;
    db.close()?;
    Ok(RestoreReport { member_id, cluster_id, revisions, jump, has_hash: false, matches_log: false, alarms })
}

/// Checks that a member can start with the file, by loading it in the same way.
pub(super) fn check_start(db: &Db) -> Result<(), MemberError> {
    identity::check_records(db)?;
    let clock: Arc<dyn Clock> = Arc::new(SystemClock::new());
    let auth = AuthStore::new(Tokens::Simple(SimpleTokens::new(clock.clone(), AUTH_TOKEN_TTL_DEFAULT)));
    let state =
        StoredState::load((db.clone(), None), Lessor::new(clock), auth, StoreOptions::default(), &Metrics::new())?;
    // Stores the checksums.
    Ok(state.store.close()?)
}
