//! Decides if a member may start with the existing files, and where its log is. Changes no file.
//!
//! A start is refused if the files belong to etcd, if the data file and the log do not belong together, or if the
//! member would create or join a cluster with flags that do not allow it.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use super::{
    error::{DamagedLog, MemberError, WalDirProblem},
    layout::{self, DB_FILE, MEMBER_DIR, SNAP_DIR, WAL_DIR},
    ownership::{self, DataFile},
    roster::Roster,
    wal_link::Link,
};
use crate::{
    base::config::Settings,
    cluster::consensus::{ConsensusError, Identity},
    store::{
        disk::Disk,
        wal::{Wal, WalError, etcd_log},
    },
};

/// Place of the log that a member uses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum LogPlace {
    /// The log is in `member/wal`, or will be created there.
    Inside,
    /// The log is in `member/wal`, although `--wal-dir` names another directory.
    StaysInside { has_log_of_etcd: bool },
    /// The log is in another directory, or will be created there.
    Outside { dir: PathBuf, link: LinkState },
}

/// Relation of the directory in `--wal-dir` to the data dir.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum LinkState {
    /// The directory has the member's log, and both links have this number.
    Linked(u64),
    /// The directory has no log, or a log that was moved there without a link.
    Unlinked,
    /// The directory has the log of the removed member whose other files are at this path.
    OfRemoved(PathBuf),
}

/// Content of a directory for a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Log {
    Absent,
    OfRevgate,
    OfEtcd,
}

impl Log {
    fn read(disk: &dyn Disk, dir: &Path) -> Result<Log, ConsensusError> {
        if !Wal::exists(disk, dir)? {
            return Ok(Log::Absent);
        }
        Ok(if etcd_log::exists(disk, dir)? { Log::OfEtcd } else { Log::OfRevgate })
    }
}

/// The files that exist before a start.
struct Found<'a> {
    disk: &'a dyn Disk,
    data_dir: &'a Path,
    member_dir: PathBuf,
    data_file: DataFile,
    inside: Log,
    /// The directory of `--wal-dir` with its content, unless it is `member/wal`.
    outside: Option<(&'a Path, Log)>,
    /// Link that an earlier start with `--wal-dir` left in the data dir.
    link: Option<Link>,
}

/// Returns the place of the log, or the reason why the member must not start.
pub(super) fn check(disk: &Arc<dyn Disk>, config: &Settings) -> Result<LogPlace, MemberError> {
    let (data_dir, member_dir) = (&*config.data_dir, config.data_dir.join(MEMBER_DIR));
    let outside = match separate_wal_dir(data_dir, config.wal_dir.as_deref())? {
        Some(dir) => Some((dir, Log::read(&**disk, dir)?)),
        None => None,
    };
    let inside = Log::read(&**disk, &member_dir.join(WAL_DIR))?;
    let data_file = match DataFile::read(disk, &member_dir) {
        // The log identifies the directory, even if etcd has not finished creating the data file.
        Err(_) if inside == Log::OfEtcd => DataFile::OfEtcd,
        read => read?,
    };
    let link = Link::to_log(&**disk, &member_dir).map_err(read_failed(data_dir))?;
    let found = Found { disk: &**disk, data_dir, member_dir, data_file, inside, outside, link };
    found.refuse_etcd(disk, config)?;
    found.refuse_part_of_a_store()?;
    let place = found.log_place()?;
    let errors = &config.first_start_errors;
    if !errors.is_empty() && found.is_first_start(&place) {
        return Err(MemberError::FirstStart { data_dir: data_dir.to_owned(), reasons: errors.clone() });
    }
    Ok(place)
}

/// Takes the advice to restore from the error of a forced start if other members may have newer data.
pub(super) fn without_restore(error: MemberError, disk: &Arc<dyn Disk>, config: &Settings) -> MemberError {
    let has_peers = || Roster::find(disk, config).is_some_and(|roster| roster.has_other_voters());
    let damage = error.damage().filter(|_| config.peers.force_new_cluster && has_peers());
    damage.map_or(error, |damage| MemberError::DamagedSurvivor { damage })
}

/// Returns the value of `--wal-dir`, unless it names the usual place of the log.
pub(super) fn separate_wal_dir<'a>(data_dir: &Path, flag: Option<&'a Path>) -> Result<Option<&'a Path>, MemberError> {
    let Some(dir) = flag.filter(|dir| !dir.as_os_str().is_empty()) else { return Ok(None) };
    let (resolved, member_dir) = (layout::resolve(dir), data_dir.join(MEMBER_DIR));
    if resolved == layout::resolve(&member_dir) || resolved == layout::resolve(&member_dir.join(SNAP_DIR)) {
        return Err(WalDirProblem::Reserved { wal_dir: dir.to_owned() }.into_error());
    }
    Ok((resolved != layout::resolve(&member_dir.join(WAL_DIR))).then_some(dir))
}

fn read_failed(data_dir: &Path) -> impl Fn(io::Error) -> MemberError {
    move |source| MemberError::DataDir { path: data_dir.to_owned(), action: "read", source }
}

impl Found<'_> {
    fn refuse_etcd(&self, disk: &Arc<dyn Disk>, config: &Settings) -> Result<(), MemberError> {
        let etcd_outside = self.outside.filter(|(_, log)| *log == Log::OfEtcd).map(|(dir, _)| dir);
        let has_own_log = self.inside == Log::OfRevgate || matches!(self.outside, Some((_, Log::OfRevgate)));
        let has_snapshots =
            ownership::has_raft_snapshots(self.disk, &self.member_dir).map_err(read_failed(self.data_dir))?;
        let is_etcd_data = match self.data_file {
            DataFile::OfEtcd => true,
            _ if self.inside == Log::OfEtcd => self.data_file != DataFile::Absent,
            DataFile::Snapshot => has_snapshots || has_own_log,
            // Earlier releases ignored `--wal-dir`, and took over data dirs of etcd. They left its other files there.
            DataFile::Used { position, .. } if self.inside == Log::OfRevgate && etcd_outside.is_some() => {
                // The data file is ahead of our log if etcd has used it since.
                Wal::last_index(self.disk, &self.member_dir.join(WAL_DIR), position.index)
                    .is_ok_and(|last| last < position.index)
            }
            _ if has_own_log || self.link.is_some() => false,
            DataFile::Used { .. } => has_snapshots || etcd_outside.is_some(),
            DataFile::Absent | DataFile::New | DataFile::Restored => has_snapshots,
        };
        let path = self.data_dir.to_owned();
        if is_etcd_data && let Some(evidence) = ownership::sign_of_other_members(disk, config) {
            return Err(MemberError::DataDirOfEtcdCluster { path, evidence });
        }
        match etcd_outside {
            Some(dir) if is_etcd_data && self.inside != Log::OfEtcd => {
                Err(WalDirProblem::BothOfEtcd { data_dir: path, wal_dir: dir.to_owned() }.into_error())
            }
            _ if is_etcd_data => Err(MemberError::DataDirOfEtcd { path }),
            _ if self.inside == Log::OfEtcd => Err(MemberError::LogOfEtcd { dir: self.member_dir.join(WAL_DIR) }),
            Some(dir) if self.inside == Log::Absent => Err(MemberError::LogOfEtcd { dir: dir.to_owned() }),
            _ => Ok(()),
        }
    }

    /// Fails if a new store would be created among the files of another one, because a flag names the wrong level.
    fn refuse_part_of_a_store(&self) -> Result<(), MemberError> {
        if self.data_file != DataFile::Absent {
            return Ok(());
        }
        if etcd_log::exists(self.disk, self.data_dir).map_err(ConsensusError::Wal)? {
            return Err(MemberError::LogOfEtcd { dir: self.data_dir.to_owned() });
        }
        let beside = layout::resolve(self.data_dir).ends_with(SNAP_DIR).then(|| self.data_dir.with_file_name(DB_FILE));
        let in_wal_dir = self.outside.map(|(dir, _)| dir.join(MEMBER_DIR).join(DB_FILE));
        for file in [Some(self.data_dir.join(DB_FILE)), beside, in_wal_dir].into_iter().flatten() {
            if self.disk.exists(&file).map_err(read_failed(self.data_dir))? {
                let problem = format!(
                    "{} belongs to another store: --data-dir names the directory that contains `{MEMBER_DIR}`, and \
                     --wal-dir one without other stores",
                    file.display()
                );
                let path = self.data_dir.to_owned();
                return Err(MemberError::DataDir { path, action: "use", source: io::Error::other(problem) });
            }
        }
        Ok(())
    }

    fn log_place(&self) -> Result<LogPlace, MemberError> {
        if self.inside == Log::OfRevgate {
            // Another member may have this directory as its `--wal-dir`.
            let dir = self.member_dir.join(WAL_DIR);
            if let Some(owner) = self.owner(&dir)?.filter(|owner| !self.is_linked(owner)) {
                return Err(self.other_owner(&dir, Some(owner)));
            }
            let stays = |(_, log)| LogPlace::StaysInside { has_log_of_etcd: log == Log::OfEtcd };
            return Ok(self.outside.map_or(LogPlace::Inside, stays));
        }
        let Some((dir, log)) = self.outside else {
            self.refuse_missing_log(&self.member_dir.join(WAL_DIR))?;
            return Ok(LogPlace::Inside);
        };
        let owner = self.owner(dir)?;
        let removed = owner.as_ref().map(|owner| owner.removed_member(self.disk, self.data_dir));
        let removed = removed.transpose().map_err(read_failed(self.data_dir))?.flatten();
        let link = match (owner, removed) {
            (Some(owner), _)
                if log == Log::OfRevgate && self.is_linked(&owner) && self.data_file != DataFile::Absent =>
            {
                LinkState::Linked(owner.id)
            }
            (_, Some(removed)) => {
                self.refuse_missing_log(dir)?;
                LinkState::OfRemoved(removed)
            }
            _ if log == Log::Absent => {
                self.refuse_missing_log(dir)?;
                LinkState::Unlinked
            }
            (None, _) if self.could_own(dir)? => LinkState::Unlinked,
            (owner, _) => return Err(self.other_owner(dir, owner)),
        };
        Ok(LogPlace::Outside { dir: dir.to_owned(), link })
    }

    fn owner(&self, wal_dir: &Path) -> Result<Option<Link>, MemberError> {
        Link::to_data(self.disk, wal_dir).map_err(|source| WalDirProblem::io(wal_dir, "read", source))
    }

    fn is_linked(&self, owner: &Link) -> bool {
        self.link.as_ref().is_some_and(|link| link.id == owner.id)
    }

    /// Returns true if a log without a link may continue the data file. Opening the log compares their positions.
    fn could_own(&self, wal_dir: &Path) -> Result<bool, MemberError> {
        let DataFile::Used { cluster_id, .. } = self.data_file else { return Ok(false) };
        Ok(Identity::read(self.disk, wal_dir)?.is_none_or(|identity| identity.cluster_id == cluster_id))
    }

    fn other_owner(&self, wal_dir: &Path, owner: Option<Link>) -> MemberError {
        let (data_dir, wal_dir) = (self.data_dir.to_owned(), wal_dir.to_owned());
        WalDirProblem::OtherOwner { data_dir, wal_dir, owner: owner.map(|link| link.path) }.into_error()
    }

    /// Fails if the member had a log before, because a new log in `wal_dir` would lose writes and votes.
    fn refuse_missing_log(&self, wal_dir: &Path) -> Result<(), MemberError> {
        let is_used = matches!(self.data_file, DataFile::Used { .. });
        if let Some(Link { path, id }) = self.link.as_ref().filter(|link| link.path != layout::resolve(wal_dir)) {
            let has_log = Wal::exists(self.disk, path).map_err(ConsensusError::Wal)?
                && self.owner(path)?.is_none_or(|owner| owner.id == *id);
            if is_used || has_log {
                let (data_dir, wal_dir) = (self.data_dir.to_owned(), wal_dir.to_owned());
                return Err(WalDirProblem::Elsewhere { data_dir, wal_dir, recorded: path.clone() }.into_error());
            }
        }
        let DataFile::Used { position, revision, .. } = self.data_file else { return Ok(()) };
        Err(MemberError::LogDamaged(Box::new(DamagedLog {
            damage: WalError::Missing { dir: wal_dir.to_owned() },
            db_path: self.member_dir.join(DB_FILE),
            new_data_dir: layout::restored_dir(self.data_dir),
            has_wal_dir: self.outside.is_some(),
            revision,
            entry: position.index,
            last_entry: None,
        })))
    }

    /// Returns true if neither the data file nor the log has data.
    fn is_first_start(&self, place: &LogPlace) -> bool {
        let dir = match place {
            LogPlace::Inside | LogPlace::StaysInside { .. } => &self.member_dir.join(WAL_DIR),
            LogPlace::Outside { link: LinkState::OfRemoved(_), .. } => return self.has_no_stored_data(),
            LogPlace::Outside { dir, .. } => dir,
        };
        // Opening the log reports its damage.
        self.has_no_stored_data() && matches!(Wal::last_position(self.disk, dir, 1), Ok(None))
    }

    fn has_no_stored_data(&self) -> bool {
        matches!(self.data_file, DataFile::Absent | DataFile::New)
    }
}
