//! Runs the conformance suite of the Raft library against our log storage, in a real directory.

use std::{io, sync::Arc};

use futures_util::{Stream, StreamExt};
use openraft::{
    OptionalSend, RaftLogReader as _, RaftSnapshotBuilder, Snapshot, StorageError,
    storage::{EntryResponder, RaftLogStorage as _, RaftLogStorageExt as _, RaftStateMachine},
    testing::log::{StoreBuilder, Suite},
};
use tempfile::TempDir;

use super::super::{
    member_status::MemberStatus,
    types::{
        CommittedLeaderId, Entry, LogId, Payload, SnapshotMeta, StoredMembership, TypeConfig, log_id_of, position_of,
    },
};
use crate::{
    base::metrics::Metrics,
    cluster::consensus::log::{durable_log::DurableLog, log_store::LogStore},
    store::{
        disk::RealDisk,
        members::NewMember,
        mvcc::LogPosition,
        space::SpaceAccount,
        wal::{Options, Wal, Wanted},
    },
};

/// A minimal state machine. The suite tests only the log.
#[derive(Clone, Default)]
struct Positions {
    applied: Option<LogId>,
    membership: StoredMembership,
    snapshot: Arc<parking_lot::Mutex<Option<SnapshotMeta>>>,
}

type SnapshotOfPositions = Snapshot<CommittedLeaderId, openraft::Membership<u64, NewMember>, ()>;

impl RaftStateMachine<TypeConfig> for Positions {
    type SnapshotData = ();
    type SnapshotBuilder = Positions;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        Ok((self.applied, self.membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + OptionalSend,
    {
        while let Some(next) = entries.next().await {
            let (entry, _) = next?;
            self.applied = Some(entry.log_id);
            if let Payload::Membership(membership) = entry.payload {
                self.membership = StoredMembership::new(Some(entry.log_id), membership);
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Positions {
        self.clone()
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, (): ()) -> io::Result<()> {
        self.applied = meta.last_log_id;
        self.membership = meta.last_membership.clone();
        *self.snapshot.lock() = Some(meta.clone());
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<SnapshotOfPositions>> {
        Ok(self.snapshot.lock().clone().map(|meta| Snapshot { meta, snapshot: () }))
    }
}

impl RaftSnapshotBuilder<TypeConfig> for Positions {
    type SnapshotData = ();

    async fn build_snapshot(&mut self) -> io::Result<SnapshotOfPositions> {
        let meta = SnapshotMeta { last_log_id: self.applied, last_membership: self.membership.clone() };
        *self.snapshot.lock() = Some(meta.clone());
        Ok(Snapshot { meta, snapshot: () })
    }
}

struct TempLogs;

impl StoreBuilder<TypeConfig, LogStore, Positions, TempDir> for TempLogs {
    async fn build(&self) -> Result<(TempDir, LogStore, Positions), StorageError<TypeConfig>> {
        let dir = tempfile::tempdir().unwrap();
        let metrics = Metrics::new();
        let options = Options { segment_bytes: 64 * 1024, ..Options::default() };
        let (wal, recovered) = Wal::open(
            Arc::new(RealDisk),
            dir.path(),
            b"suite",
            Wanted::all_from(1),
            options,
            SpaceAccount::new(&metrics),
            &metrics,
        )
        .unwrap();
        let durable = DurableLog::new(Box::new(drop));
        let log = LogStore::new(
            wal,
            recovered,
            LogPosition::default(),
            durable,
            Default::default(),
            Arc::new(MemberStatus::new(0)),
            metrics,
        )
        .unwrap();
        Ok((dir, log, Positions::default()))
    }
}

#[test]
// The suite sleeps to let a store purge in the background. Our store does not purge in the background, so the paused
// clock skips the sleeps.
fn passes_the_conformance_suite() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
    runtime.block_on(Suite::test_all(TempLogs)).unwrap();
}

/// A follower that gets only the remaining entries would have a gap in its log.
#[tokio::test]
async fn a_follower_cannot_read_purged_entries() {
    crate::base::clock::watchdog::arm();
    let (_dir, mut log, _) = TempLogs.build().await.unwrap();
    let entry = |index| Entry { log_id: log_id_of(LogPosition { term: 1, index }).unwrap(), payload: Payload::Blank };
    log.blocking_append((1..=9).map(entry)).await.unwrap();
    log.purge(entry(4).log_id).await.unwrap();

    // The library counts from 0.
    for start in 0..4 {
        assert!(log.limited_get_log_entries(start, 9).await.unwrap().is_empty());
    }
    let left = log.limited_get_log_entries(4, 9).await.unwrap();
    assert_eq!(left.iter().map(|entry| position_of(&entry.log_id).index).collect::<Vec<_>>(), [5, 6, 7, 8, 9]);
}
