//! Keeps the way back to the previous release open after an upgrade, and then raises the feature level.
//!
//! The hold ends when each member has run this release for its `--upgrade-hold`. Members count monotonic time, and store
//! nothing that the previous release would have to understand.

use std::{
    fs,
    io::{self, Write as _},
    os::unix::fs::OpenOptionsExt as _,
    path::Path,
    time::{Duration, SystemTime},
};

use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout};

use crate::{
    base::{error::ApiError, input::format_age, proto::profile::Hold, sync::Mutex},
    cluster::node::{Caller, Core, WorkKind, audit::AuditedChange},
    store::members::FEATURE_LEVEL,
};

/// Longest time between two questions of the leader during a hold.
const SURVEY_INTERVAL_MAX: Duration = Duration::from_secs(60);

/// The feature level of a cluster, and its way back.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) struct UpgradeStatus {
    feature_level: u64,
    /// True while the level is below that of this release.
    is_held: bool,
    /// `None` without a hold, and while a member is older or does not respond.
    pub(crate) hold_left_seconds: Option<u64>,
    pub(crate) sentence: String,
}

/// The time for which a member had run this release when it stopped.
#[derive(Deserialize, Serialize)]
struct RunTime {
    supported_level: u64,
    /// Last change of the data file. A later one means that another release may have run.
    file_time: SystemTime,
    time: Duration,
}

#[derive(Debug)]
pub(crate) struct Upgrade {
    core: Core,
    started: Instant,
    /// Time for which earlier processes have run this release.
    pub(crate) earlier: Mutex<Duration>,
}

/// Returns the time that [`Upgrade::save`] has stored, or zero in any doubt. Call this before the data file is opened.
pub(crate) fn saved_run_time(path: &Path, data_file: &Path) -> Duration {
    let saved = fs::read(path).ok().and_then(|json| serde_json::from_slice::<RunTime>(&json).ok());
    let file_time = fs::metadata(data_file).and_then(|file| file.modified()).ok();
    let saved = saved.filter(|saved| saved.supported_level == FEATURE_LEVEL && Some(saved.file_time) == file_time);
    saved.map_or(Duration::ZERO, |saved| saved.time)
}

impl Upgrade {
    pub(super) fn new(core: Core) -> Upgrade {
        Upgrade { core, started: Instant::now(), earlier: Mutex::default() }
    }

    fn is_held(&self) -> bool {
        self.core.members.feature_level() < FEATURE_LEVEL
    }

    fn run_time(&self) -> Duration {
        self.earlier.lock().saturating_add(self.started.elapsed())
    }

    /// Stores the run time for the next start. Call this after the data file is closed.
    pub(crate) fn save(&self, path: &Path, data_file: &Path) -> io::Result<()> {
        if !self.is_held() {
            return if path.exists() { fs::remove_file(path) } else { Ok(()) };
        }
        let file_time = fs::metadata(data_file)?.modified()?;
        let saved = RunTime { supported_level: FEATURE_LEVEL, file_time, time: self.run_time() };
        let mut file = fs::File::options().write(true).create(true).truncate(true).mode(0o600).open(path)?;
        file.write_all(&serde_json::to_vec(&saved)?)
    }

    /// Returns the part of this member in the hold.
    pub(crate) fn hold(&self) -> Hold {
        let left = self.core.settings.upgrade_hold.saturating_sub(self.run_time());
        Hold { supported_level: FEATURE_LEVEL, left_secs: left.as_secs_f64().ceil() as u64 }
    }

    /// Combines the parts of all members. `None` stands for a member that is older or does not respond.
    pub(crate) fn status(&self, holds: &[Option<Hold>]) -> UpgradeStatus {
        let (feature_level, is_held) = (self.core.members.feature_level(), self.is_held());
        let mut upgraded = holds.iter().map(|hold| hold.filter(|hold| hold.supported_level >= FEATURE_LEVEL));
        let left = upgraded.try_fold(0, |left, hold| Some(hold?.left_secs.max(left)));
        let way_back = match left {
            _ if !is_held => "only releases that support this level can open the store".into(),
            _ if !self.core.members.has_min_level() => "the level rises before the next write".into(),
            None => {
                "the way back to the previous release stays open while a member is older or does not respond".into()
            }
            Some(secs) => format!(
                "the way back to the previous release stays open for {}, or until `revgate upgrade finish`",
                format_age(secs)
            ),
        };
        let sentence = format!("Feature level {feature_level}: {way_back}.");
        UpgradeStatus { feature_level, is_held, hold_left_seconds: left.filter(|_| is_held), sentence }
    }

    /// Ends the hold. Has no effect without one.
    pub(crate) async fn finish(&self, caller: &Caller) -> Result<UpgradeStatus, ApiError> {
        self.core.confirm(WorkKind::Membership).await?;
        self.core.require_admin(caller)?;
        if self.is_held() {
            let audited = AuditedChange::begin(&self.core, caller, "finish upgrade");
            let raised = self.core.reach_max_level("revgate upgrade finish").await;
            audited.end(None, raised.as_ref().err());
            raised?;
        }
        Ok(self.status(&[]))
    }

    /// Gives the store of a single member its minimum level, before the member serves clients.
    pub(crate) async fn start(&self) {
        if !self.core.members.has_peers()
            && let Err(error) = self.core.reach_min_level().await
        {
            tracing::warn!(%error, "failed to raise the feature level, the first write will try again");
        }
    }

    /// Raises the level to the minimum at once, and to the maximum when the hold ends, while this member leads.
    pub(super) async fn run(&self) {
        let members = &self.core.members;
        if members.is_new_store() && !members.has_peers() {
            // `start` gives this store the highest level.
            return;
        }
        if self.is_held() && !members.is_new_store() {
            let left_secs = self.hold().left_secs;
            tracing::info!(left_secs, "holding the feature level, so that the upgrade can be undone");
        }
        let mut leadership = self.core.consensus.leadership();
        while leadership.wait_for(Option::is_some).await.is_ok() && self.is_held() {
            let left_secs = self.raise_if_due().await.unwrap_or_else(|error| {
                tracing::debug!(%error, "cannot raise the feature level yet");
                0
            });
            sleep(Duration::from_secs(left_secs).min(SURVEY_INTERVAL_MAX).max(self.core.settings.election_timeout))
                .await;
        }
    }

    /// Returns the seconds for which the hold lasts at least.
    async fn raise_if_due(&self) -> Result<u64, ApiError> {
        let core = &self.core;
        // A new leader may not have applied the membership yet.
        core.confirm(WorkKind::Control).await?;
        core.reach_min_level().await?;
        if !self.is_held() {
            return Ok(0);
        }
        let ask = async |id| timeout(core.request_timeout, core.consensus.profile_of(id)).await.ok()??.hold;
        let mut others = core.consensus.membership().ok_or(ApiError::NoLeader)?.members;
        others.remove(&core.members.local_id());
        let (own, mut holds) = (self.hold(), join_all(others.into_keys().map(&ask)).await);
        holds.push(Some(own));
        match self.status(&holds).hold_left_seconds {
            Some(0) => core.reach_max_level("the end of --upgrade-hold").await.map(|()| 0),
            left => Ok(left.unwrap_or(own.left_secs)),
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;

    #[test]
    fn a_saved_time_counts_only_for_the_same_release_and_an_unchanged_file() {
        let dir = tempfile::tempdir().unwrap();
        let (path, data_file, time) = (dir.path().join("hold"), dir.path().join("db"), Duration::from_secs(9));
        let now = fs::File::create(&data_file).unwrap().metadata().unwrap().modified().unwrap();
        for (supported_level, file_time, expected) in [
            (FEATURE_LEVEL, now, time),
            (FEATURE_LEVEL - 1, now, Duration::ZERO),
            (FEATURE_LEVEL, now - time, Duration::ZERO),
        ] {
            fs::write(&path, serde_json::to_vec(&RunTime { supported_level, file_time, time }).unwrap()).unwrap();
            assert_eq!(saved_run_time(&path, &data_file), expected);
        }
        fs::write(&path, "{\"supp").unwrap();
        assert_eq!(saved_run_time(&path, &data_file), Duration::ZERO);
    }
}
