//! A cluster that uploads to a shared bucket, with the flags and the clocks that an operator has given it.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::super::{
    backup::spawn_uploads,
    cluster::{Cluster, Conditions, Extension, Flags},
};
use crate::{
    base::{
        config::{BackupConfig, Settings},
        metrics::Metrics,
    },
    cluster::consensus::restored_voters,
    features::{
        backup::{Rebuilt, tests::faulty_store::FaultyStore},
        follow::Link,
    },
    service::Services,
    store::{
        apply::ReplicatedState,
        bolt::{self, Db},
        disk::RealDisk,
        mvcc,
    },
};

/// Skew of a clock that is right. Smaller ones are behind.
const RIGHT_SKEW_SECS: u64 = 40 * 86_400;

pub(super) struct Setup {
    bucket: FaultyStore,
    /// Flags of the members that start from now on.
    pub(super) config: Mutex<BTreeMap<u64, BackupConfig>>,
    /// The directory for which a copy of a whole disk takes its own.
    pub(super) disk_of: Mutex<Option<PathBuf>>,
}

impl Extension for Setup {
    fn prepare(&self, state: &ReplicatedState, settings: &mut Settings) -> Option<Link> {
        settings.backup = self.config.lock().get(&state.members.local_id()).cloned();
        settings.data_dir = self.disk_of.lock().clone().unwrap_or(settings.data_dir.clone());
        state.store.start_journal(1 << 20).unwrap();
        None
    }

    fn start(&self, services: &Services, _: &Metrics, power: &CancellationToken) {
        spawn_uploads(services, power, &self.bucket);
    }
}

pub(super) struct Site {
    pub(super) cluster: Arc<Cluster>,
    pub(super) setup: Arc<Setup>,
}

impl Site {
    /// Creates a cluster without starting it.
    pub(super) fn new(size: u64, bucket: &FaultyStore, config: &BackupConfig, now: Duration) -> Site {
        let config = Mutex::new((1..=size).map(|id| (id, config.clone())).collect());
        let setup = Arc::new(Setup { bucket: bucket.clone(), config, disk_of: Mutex::default() });
        let cluster = Cluster::new(Conditions::FAST, size, None, Some(setup.clone()));
        // A run covers minutes, and heartbeats would take most of its time.
        let [heartbeat_interval, election_timeout] = [1, 5].map(Duration::from_secs);
        *cluster.flags.lock() = Flags { heartbeat_interval, election_timeout, ..Flags::DEFAULT };
        *cluster.clock.step.lock() = now - Duration::from_secs(RIGHT_SKEW_SECS);
        let site = Site { cluster, setup };
        (1..=size).for_each(|id| site.set_clock(id, 0));
        site
    }

    pub(super) fn set_clock(&self, id: u64, error_millis: i64) {
        let skew = Duration::from_millis((RIGHT_SKEW_SECS * 1_000).saturating_add_signed(error_millis));
        self.cluster.clock.skews.lock().insert(id, skew);
    }

    /// Starts all members, and waits until they date their changes.
    pub(super) async fn start(&self) {
        self.cluster.repair().await;
        for _ in 0..300 {
            if self.cluster.leader().is_some_and(|leader| leader.state.members.feature_level() > 1) {
                return;
            }
            sleep(Duration::from_millis(200)).await;
            for member in self.cluster.members() {
                member.services.features.upgrade.start().await;
            }
        }
        panic!("the cluster has no leader");
    }

    pub(super) async fn stop(&self) {
        for id in self.cluster.ids() {
            self.cluster.crash(id).await;
        }
    }

    pub(super) async fn put(&self, key: &str, value: &str) -> i64 {
        self.start().await;
        self.cluster.leader().unwrap().put(key, value).await.unwrap()
    }

    /// Gives the only member a restored file, as `revgate backup restore` does.
    pub(super) fn adopt(&self, dir: &Path, rebuilt: &Rebuilt, jump: mvcc::JumpPlan) {
        copy(dir, &self.cluster.data_dir(1));
        let options = bolt::Options { map_bytes_max: 1 << 30 };
        let db = Db::open(Arc::new(RealDisk), &self.cluster.data_dir(1).join("db"), &options).unwrap();
        mvcc::prepare_new_member(&db, jump).unwrap();
        rebuilt.origin().store(&db).unwrap();
        let (mut tx, voters) = (db.write().unwrap(), restored_voters([1].into()));
        mvcc::reset_log_position(&mut tx).unwrap();
        tx.put(voters.bucket, &voters.key, &voters.value.unwrap()).unwrap();
        tx.commit().unwrap();
    }
}

pub(super) fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
        match entry.file_type().unwrap().is_dir() {
            true => copy(&entry.path(), &to.join(entry.file_name())),
            // The log prepares its next segment under a name that may be gone.
            false => drop(fs::copy(entry.path(), to.join(entry.file_name()))),
        }
    }
}
