//! The directories of a member, and what its process remembers about them between two starts of the engine.

use std::{io, path::Path, sync::Arc};

use rustix::{
    fs::{Access, access},
    io::retry_on_intr,
};
use tokio::time::Instant;

use super::{kept, record::Record, volumes};
use crate::{
    base::{config::Settings, input::format_bytes, sync::Mutex},
    features::repair::{Past, REPAIRS_MAX, RepairSite},
    server::{
        host::Host,
        layout::{DB_FILE, DIVERGENCE_FILE, MEMBER_DIR, SNAP_DIR, WAL_DIR},
        roster::{read_json, write_json},
    },
    store::{
        disk::Disk,
        mvcc::LogPosition,
        wal::{EntryReader, Wal},
    },
};

/// Space for the empty data file and the small files of a new member, in bytes.
const START_BYTES: u64 = 2 << 20;
/// Space for the first segment of a log, in bytes.
const LOG_BYTES_MIN: u64 = 8 << 20;

/// Facts about the current files that a new start would not find in them.
#[derive(Debug, Default)]
pub(in crate::server) struct Memory {
    pub(in crate::server) difference: Option<String>,
    /// The log as it was closed. A start would take the loss of its end for an interrupted write.
    pub(in crate::server) log: Option<EntryReader>,
    pub(in crate::server) log_end: LogPosition,
    /// The past of the store that was closed. It has no last entry if other files had taken the place of that store.
    pub(in crate::server) closed: Option<Past>,
    /// The reason of a divergence, in case the disk has no space for it.
    divergence: Option<String>,
    pub(in crate::server) is_restart_planned: bool,
    /// Time of the last log message about a failed request.
    pub(in crate::server) reported_at: Option<Instant>,
    /// The reason why the last request has failed, and the time of the next one.
    pub(super) refusal: Option<(String, Instant)>,
}

#[derive(Debug)]
pub(in crate::server) struct Site {
    pub(in crate::server) host: Arc<dyn Host>,
    pub(in crate::server) config: Settings,
    pub(in crate::server) memory: Mutex<Memory>,
    /// The last record that could be read.
    record: Mutex<Record>,
    /// File systems of the data dir and of `--wal-dir` at the start of the process.
    devices: Vec<Option<u64>>,
}

fn dirs(config: &Settings) -> impl Iterator<Item = &Path> {
    [&*config.data_dir].into_iter().chain(kept::separate_log(config))
}

impl Site {
    pub(in crate::server) fn new(host: Arc<dyn Host>, config: Settings) -> Site {
        let devices = dirs(&config).map(volumes::device).collect();
        Site { host, config, memory: Mutex::default(), record: Mutex::default(), devices }
    }

    pub(in crate::server) fn disk(&self) -> &dyn Disk {
        &**self.host.disk()
    }

    fn has_member_dir(&self) -> bool {
        self.config.data_dir.join(MEMBER_DIR).exists()
    }

    /// Reads the record again, because an operator may delete it.
    pub(super) fn record(&self) -> Record {
        if self.has_member_dir()
            && let Ok(stored) = Record::read(self.disk(), &self.config.data_dir)
        {
            *self.record.lock() = stored.unwrap_or_default();
        }
        self.record.lock().clone()
    }

    pub(super) fn set_record(&self, record: Record) -> io::Result<()> {
        // A new directory would keep a missing one from returning.
        if self.has_member_dir() {
            record.write(self.disk(), &self.config.data_dir)?;
        }
        *self.record.lock() = record;
        Ok(())
    }

    pub(in crate::server) fn recent_repairs(&self) -> u32 {
        self.record().recent(self.host.clock().unix_time())
    }

    /// Returns the damage for which the member has requested a new id, as of the last read of the record.
    pub(in crate::server) fn requested_for(&self) -> Option<String> {
        self.record.lock().requested_for.clone()
    }

    pub(in crate::server) fn set_requested_for(&self, damage: Option<&str>) -> io::Result<()> {
        match self.record() {
            record if record.requested_for.as_deref() == damage => Ok(()),
            mut record => {
                record.requested_for = damage.map(Into::into);
                self.set_record(record)
            }
        }
    }

    /// Returns the description of the applied entries that a leader lacked.
    pub(in crate::server) fn divergence(&self) -> Option<String> {
        let stored = read_json(self.disk(), &self.config.data_dir.join(MEMBER_DIR).join(DIVERGENCE_FILE));
        self.memory.lock().divergence.clone().or(stored.ok().flatten())
    }

    /// Stores a divergence, because a later leader may send a snapshot that no longer shows it.
    pub(in crate::server) fn set_divergence(&self, reason: String) {
        if let Err(error) =
            write_json(self.disk(), &self.config.data_dir.join(MEMBER_DIR).join(DIVERGENCE_FILE), &reason)
        {
            tracing::warn!(%error, "failed to record that this member has another past");
        }
        self.memory.lock().divergence = Some(reason);
    }

    /// Returns true if `--wal-dir` holds the log of another data dir.
    pub(in crate::server) fn has_other_log(&self) -> bool {
        let Some(dir) = kept::separate_log(&self.config) else { return false };
        Wal::exists(self.disk(), dir).unwrap_or(false)
            && !kept::owns_log(self.disk(), &self.config.data_dir, dir).unwrap_or(true)
    }

    pub(super) fn has_data_file(&self) -> bool {
        self.config.data_dir.join(MEMBER_DIR).join(DB_FILE).exists()
    }

    /// Returns true if a start would find the data file, and all entries that the member has acknowledged.
    pub(super) fn has_files(&self) -> bool {
        let log = self.memory.lock().log.clone();
        self.has_data_file() && log.is_none_or(|log| log.verify_end((0, 0)).is_ok())
    }

    /// Returns the reason why a repair could not finish in these directories, or must wait.
    pub(super) fn check_files(&self, is_dispensable: bool, source_bytes: u64) -> Result<(), String> {
        let (record, now) = (self.record(), self.host.clock().unix_time());
        if record.recent(now) >= REPAIRS_MAX {
            let path = Record::path(&self.config.data_dir);
            return Err(format!(
                "{REPAIRS_MAX} repairs have not helped, so replace this disk; to try again, delete {}",
                path.display()
            ));
        }
        self.check_volumes()?;
        self.check_space(is_dispensable, source_bytes)?;
        record.pause(now).map_or(Ok(()), |pause| Err(format!("the last one was less than {pause:?} ago")))
    }

    fn check_volumes(&self) -> Result<(), String> {
        let (config, member_dir) = (&self.config, self.config.data_dir.join(MEMBER_DIR));
        for (dir, device) in dirs(config).zip(&self.devices) {
            if volumes::device(dir) != *device && volumes::used_bytes(dir) + kept::bytes(&dir.join(MEMBER_DIR)) == 0 {
                return Err(format!(
                    "the volume of {} is gone: mount it; a restart would use the disk below",
                    dir.display()
                ));
            }
            retry_on_intr(|| access(volumes::existing(dir), Access::WRITE_OK))
                .map_err(|error| format!("cannot write to {}: {error}", dir.display()))?;
        }
        let inner_log = config.wal_dir.clone().filter(|dir| dir.starts_with(&member_dir));
        let mut moved = [member_dir.join(SNAP_DIR), member_dir.join(WAL_DIR), member_dir].into_iter().chain(inner_log);
        if let Some(dir) = moved.find(|dir| volumes::is_volume(dir)) {
            return Err(format!(
                "{} is a mount point or on another volume, and cannot be set aside: see \"If the repair waits\" in \
                 docs/damage.md",
                dir.display()
            ));
        }
        let Some(dir) = kept::separate_log(config) else { return Ok(()) };
        match (Wal::exists(self.disk(), dir), kept::owns_log(self.disk(), &config.data_dir, dir)) {
            (Ok(false), _) | (_, Ok(true)) => Ok(()),
            (_, Ok(false)) => Err(format!("{} has the log of another data dir: correct --wal-dir", dir.display())),
            (_, Err(error)) => Err(format!("cannot read {}: {error}", dir.display())),
        }
    }

    fn check_space(&self, is_dispensable: bool, source_bytes: u64) -> Result<(), String> {
        let (config, member_dir) = (&self.config, self.config.data_dir.join(MEMBER_DIR));
        let own = |bytes: u64| if is_dispensable { bytes } else { 0 };
        let source_bytes =
            if source_bytes == 0 { volumes::used_bytes(&member_dir.join(SNAP_DIR)) } else { source_bytes };
        // A member accepts a snapshot only with this margin.
        let mut needed = source_bytes.saturating_add(source_bytes / 8).saturating_add(START_BYTES);
        let log_bytes = volumes::used_bytes(kept::separate_log(config).unwrap_or(&member_dir.join(WAL_DIR)));
        let new_log_bytes = log_bytes.max(LOG_BYTES_MIN).min(config.wal_segment_bytes.saturating_mul(2));
        if let Some(dir) = kept::separate_log(config) {
            let logs = kept::dispensable(&config.data_dir).filter_map(|copy| kept::log_of(config, &copy));
            check_room(dir, new_log_bytes, own(log_bytes) + logs.map(|log| kept::bytes(&log)).sum::<u64>())?;
        } else {
            needed = needed.saturating_add(new_log_bytes);
        }
        let copies: u64 = kept::dispensable(&config.data_dir).map(|copy| kept::bytes(&copy)).sum();
        check_room(&config.data_dir, needed, own(kept::bytes(&member_dir)) + copies)
    }
}

/// Checks that `needed` bytes fit into a directory after the member has deleted `dispensable` bytes.
fn check_room(dir: &Path, needed: u64, dispensable: u64) -> Result<(), String> {
    let free = volumes::free_bytes(dir);
    // The plan is stored before anything is deleted.
    match needed.saturating_sub(dispensable).max(START_BYTES / 32).saturating_sub(free) {
        0 => Ok(()),
        missing => Err(format!(
            "{} needs {} more free space: enlarge the disk, or move other files and member.removed-* away",
            dir.display(),
            format_bytes(missing)
        )),
    }
}

impl RepairSite for Site {
    fn check(&self, is_dispensable: bool, source_bytes: u64) -> Result<(), String> {
        self.check_files(is_dispensable, source_bytes)?;
        let refusal = self.memory.lock().refusal.clone().filter(|(_, next)| Instant::now() < *next);
        refusal.map_or(Ok(()), |(refusal, _)| Err(refusal))
    }

    fn end_divergence(&self) -> io::Result<()> {
        let path = self.config.data_dir.join(MEMBER_DIR).join(DIVERGENCE_FILE);
        if self.disk().exists(&path)? {
            self.disk().remove(&path)?;
        }
        self.memory.lock().divergence = None;
        Ok(())
    }

    fn plan_restart(&self) {
        self.memory.lock().is_restart_planned = true;
    }
}
