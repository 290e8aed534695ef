//! Reads the past of the files in the data dir while no engine has them open. They may be damaged, or may have arrived
//! with a volume.

use std::{fs, path::PathBuf, time::UNIX_EPOCH};

use super::{kept, site::Site};
use crate::{
    base::proto::peerpb::LastChanges,
    cluster::consensus::Identity,
    features::repair::{Past, describe_contents},
    server::layout::{DB_FILE, MEMBER_DIR, WAL_DIR},
    store::{
        bolt::{Db, ReadTx},
        members::Lineage,
        mvcc::{self, LogPosition},
        wal::Wal,
    },
};

fn db_path(site: &Site) -> PathBuf {
    site.config.data_dir.join(MEMBER_DIR).join(DB_FILE)
}

fn open(site: &Site) -> Option<ReadTx> {
    let tx = Db::open_read_only(site.host.disk(), &db_path(site)).ok()?;
    (!tx.is_sealed() || mvcc::verify_small_buckets(&tx).is_ok()).then_some(tx)
}

fn wal_dir(site: &Site) -> PathBuf {
    let inside = site.config.data_dir.join(MEMBER_DIR).join(WAL_DIR);
    let separate = kept::separate_log(&site.config).filter(|_| !Wal::exists(site.disk(), &inside).unwrap_or(true));
    separate.map_or(inside, Into::into)
}

/// Returns the part of the past that is cheap to read. The member's id is 0 if the log does not give it.
pub(in crate::server) fn past(site: &Site) -> Option<Past> {
    let tx = open(site)?;
    let applied = mvcc::stored_position(&tx).ok()?;
    let lineage = Lineage::of_file(&tx).unwrap_or(Lineage { id: 0, index: applied.index });
    let identity = Identity::read(site.disk(), &wal_dir(site)).ok().flatten();
    Some(Past { member_id: identity.map_or(0, |identity| identity.member_id), lineage, applied, ..Past::default() })
}

/// Returns the past of the files if they hold another store than `known`, or that of another member.
pub(in crate::server) fn other_than(site: &Site, known: &Past) -> Option<Past> {
    let is_other_member = |found: &Past| found.member_id != 0 && found.member_id != known.member_id;
    // A new cluster has no lineage until all its members have responded, and its files are never ahead of it.
    let is_other_store = |found: Lineage| found.contradicts(known.lineage) || (found.id != 0 && known.lineage.id == 0);
    past(site).filter(|found| {
        found.applied != LogPosition::default() && (is_other_member(found) || is_other_store(found.lineage))
    })
}

/// Returns the last entry of the files, unless damage hides it.
pub(super) fn last_position(site: &Site, applied: LogPosition) -> Option<LogPosition> {
    let (disk, dir) = (site.disk(), wal_dir(site));
    match Wal::last_position(disk, &dir, applied.index.saturating_add(1)) {
        Ok(last) => Some(last.map_or(applied, |(term, index)| LogPosition { term, index })),
        Err(_) => (Wal::last_entry(disk, &dir)? <= applied.index).then_some(applied),
    }
}

/// Returns the sum over the newest changes in the data file, if it is known.
pub(super) fn last_changes(site: &Site) -> Option<LastChanges> {
    mvcc::last_changes(&open(site)?)
        .inspect_err(|error| tracing::warn!(%error, "failed to read the sum over the last changes"))
        .ok()?
}

/// Describes the data for an operator. Reads the whole data file.
pub(in crate::server) fn contents(site: &Site) -> String {
    let Some(status) = open(site).and_then(|tx| mvcc::file_status(&tx).ok()) else {
        return "a data file that cannot be read completely".into();
    };
    let modified = fs::metadata(db_path(site)).and_then(|file| file.modified()).ok();
    let millis = modified.and_then(|time| time.duration_since(UNIX_EPOCH).ok()).map(|time| time.as_millis() as u64);
    describe_contents(status.total_keys, status.revision, millis)
}
