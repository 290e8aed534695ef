//! The recent repairs of a member. The record is in its directory, so a new disk begins without one.

use std::{
    io,
    path::{Path, PathBuf},
    time::Duration,
};

use serde::{Deserialize, Serialize};

use crate::{
    features::repair::REPAIRS_MAX,
    server::{
        layout::{MEMBER_DIR, REPAIRS_FILE},
        roster::{read_json, write_json},
    },
    store::disk::Disk,
};

/// Time after which a repair no longer counts, unless the member has given up.
const MEMORY: Duration = Duration::from_secs(7 * 86_400);

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Record {
    /// Number of repairs in a row.
    count: u32,
    last_unix_secs: u64,
    /// The damage for which the member has requested a new id. Its removal may then be the late result of that request.
    pub(super) requested_for: Option<String>,
}

impl Record {
    pub(super) fn path(data_dir: &Path) -> PathBuf {
        data_dir.join(MEMBER_DIR).join(REPAIRS_FILE)
    }

    pub(super) fn read(disk: &dyn Disk, data_dir: &Path) -> io::Result<Option<Record>> {
        read_json(disk, &Record::path(data_dir))
    }

    pub(super) fn write(&self, disk: &dyn Disk, data_dir: &Path) -> io::Result<()> {
        write_json(disk, &Record::path(data_dir), self)
    }

    /// A time in the future counts like one in the past, because either clock may have been wrong.
    fn age(&self, now: Duration) -> Duration {
        now.abs_diff(Duration::from_secs(self.last_unix_secs))
    }

    pub(super) fn recent(&self, now: Duration) -> u32 {
        if self.count < REPAIRS_MAX && self.age(now) > MEMORY { 0 } else { self.count }
    }

    /// Returns the pause after the last repair, unless it is over.
    pub(super) fn pause(&self, now: Duration) -> Option<Duration> {
        Some(Duration::from_secs(1 << self.count.min(REPAIRS_MAX)))
            .filter(|pause| self.count > 0 && self.age(now) < *pause)
    }

    /// Returns the record after a further repair.
    pub(super) fn next(&self, now: Duration) -> Record {
        Record { count: self.recent(now).saturating_add(1), last_unix_secs: now.as_secs(), requested_for: None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repairs_are_forgotten_after_a_week_unless_the_member_has_given_up() {
        let (now, mut record) = (100 * MEMORY, Record::default());
        for count in 1..=REPAIRS_MAX {
            record = record.next(now);
            assert_eq!(
                (record.recent(now + MEMORY), record.pause(now)),
                (count, Some(Duration::from_secs(1 << count)))
            );
            for distant in [98 * MEMORY, 102 * MEMORY] {
                assert_eq!((record.recent(distant) > 0, record.pause(distant)), (count == REPAIRS_MAX, None));
            }
        }
    }
}
