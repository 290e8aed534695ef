//! Tests that provoke the cause of each finding: blocked disks, a blocked apply loop, and clients that do not read. The
//! tests control the clock, so that the results do not depend on the speed of the machine.

#![allow(clippy::unwrap_used, reason = "tests")]

use std::{
    sync::{Arc, Barrier},
    thread,
    time::Duration,
};

use bytes::Bytes;
use futures_util::future::join_all;
use tokio::sync::oneshot;

use super::*;
use crate::{
    base::{
        clock::{Clock, ManualClock},
        error::ApiError,
        metrics::{Detail, Metrics, Time},
        proto::etcdserverpb as pb,
    },
    cluster::{
        consensus::{Consensus, ConsensusOptions, NoPeers},
        node::Caller,
    },
    service::{BackgroundTasks, Services, Severity, diagnose, health::diagnosis::Finding},
    store::{
        apply::{
            Applier, ReplicatedState,
            fixture::{MEMBER_ID, command, config, open_state, put},
        },
        disk::sim::{Call, SimDisk},
        mvcc::{CompactionPhase, ReadKind},
    },
};

const SECOND: Duration = Duration::from_secs(1);
/// Longer than the period that a report covers.
const LONGER_THAN_A_REPORT: Duration = Duration::from_secs(70);

struct Rig {
    services: Services,
    consensus: Consensus,
    state: ReplicatedState,
    metrics: Metrics,
    clock: Arc<ManualClock>,
    log_disk: SimDisk,
    file_disk: SimDisk,
    tasks: BackgroundTasks,
    _dir: tempfile::TempDir,
}

impl Rig {
    async fn start(quota_bytes: i64) -> Rig {
        let clock = Arc::new(ManualClock::default());
        let now = Arc::clone(&clock);
        let metrics = Metrics::with(Time::new(move || now.monotonic()), Detail::default());
        let (log_disk, file_disk) = (SimDisk::default(), SimDisk::default());
        let dir = tempfile::tempdir().unwrap();
        let config = config(quota_bytes);
        let state = open_state(Arc::new(file_disk.clone()), dir.path(), &metrics);
        let applier = Applier::new(state.clone(), &config, &metrics);
        let options = ConsensusOptions::new(&config, &state.members, dir.path().join("wal"));
        let store = state.store.clone();
        let consensus =
            Consensus::start(Arc::new(NoPeers), options, Arc::new(log_disk.clone()), store, applier, &metrics)
                .await
                .unwrap();
        let services = Services::new(&config, state.clone(), consensus.clone(), None, &metrics);
        let tasks = BackgroundTasks::start(&config, &services);
        Rig { services, consensus, state, metrics, clock, log_disk, file_disk, tasks, _dir: dir }
    }

    async fn report(&self) -> (PipelineReport, Vec<Finding>) {
        let pipeline = PipelineService { core: self.services.core.clone() };
        let report = pipeline.report(pipeline.watches(Duration::from_secs(2)).await);
        let findings = diagnose(&report);
        (report, findings)
    }

    async fn codes(&self) -> Vec<&'static str> {
        self.report().await.1.iter().map(|finding| finding.code).collect()
    }

    fn propose(&self, key: &str, value: &str) -> tokio::task::JoinHandle<()> {
        let (consensus, command) = (self.consensus.clone(), command(put(key, value)));
        tokio::spawn(async move { consensus.propose(command).await.map(drop).unwrap() })
    }

    /// Starts a commit of the backend file without waiting for it.
    fn flush(&self) -> oneshot::Receiver<()> {
        let (sender, written) = oneshot::channel();
        self.state.store.flush(Box::new(move |result| {
            if result.is_ok() {
                // Fails if the test does not wait for the commit.
                let _ = sender.send(());
            }
        }));
        written
    }

    /// Waits for a condition.
    async fn until(&self, reached: impl Fn(&Rig) -> bool) {
        let polling = async {
            while !reached(self) {
                tokio::task::yield_now().await;
            }
        };
        timeout(Duration::from_secs(60), polling).await.unwrap();
    }

    /// Waits until no write is in progress. The proposer notices the end of a write slightly later than the client.
    async fn settled(&self) {
        self.until(|rig| rig.consensus.oldest_write_age().is_none()).await;
    }

    async fn stop(self) {
        self.tasks.stop().await;
        self.consensus.shutdown().await.unwrap();
        self.state.hub.close();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_healthy_member_has_no_findings() {
    let rig = Rig::start(1 << 30).await;
    rig.propose("a", "1").await.unwrap();
    rig.flush().await.unwrap();
    let (report, findings) = rig.report().await;
    assert_eq!(findings, []);
    assert!(findings.is_empty());
    assert_eq!(report.indexes, Indexes { proposed: 3, committed: 3, applied: 3, written: 3 });
    assert_eq!((report.leader, report.is_leader, report.revision), (MEMBER_ID, true, 2));
    assert_eq!((report.stage(Stage::Queue).count, report.backend_commit.count), (1, 1));
    assert_eq!(report.storage.quota_bytes, Some(1 << 30));
    assert_eq!(report.watches.map(|watches| watches.streams_total), Some(0));
    rig.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reports_a_hanging_and_then_a_slow_log_sync() {
    let rig = Rig::start(-1).await;
    let syncs = rig.log_disk.calls(Call::SyncData);
    rig.log_disk.hold(Call::SyncData);
    let write = rig.propose("a", "1");
    rig.until(|rig| rig.log_disk.calls(Call::SyncData) > syncs).await;
    rig.clock.advance(4 * SECOND);
    assert_eq!(rig.codes().await, [""; 0], "not yet");
    rig.clock.advance(2 * SECOND);
    let (report, findings) = rig.report().await;
    let [finding] = &findings[..] else { panic!("{findings:?}") };
    assert_eq!((finding.code, finding.severity), ("log_stuck", Severity::Critical));
    assert_eq!(finding.sentence, "Writes are stuck in the disk: a sync of the log has been running for 6.0 s.");
    assert_eq!((report.indexes.proposed, report.indexes.committed, report.indexes.applied), (3, 2, 2));
    assert!(finding.evidence[1].starts_with("proposed 3, committed 2 (1 behind), applied 2"), "{finding:?}");
    rig.until(|rig| rig.metrics.stage_running.with_label_values(&["fsync"]).get() == 6.0).await;
    rig.until(|rig| rig.metrics.oldest_write_age.get() == 6.0).await;

    rig.log_disk.release();
    write.await.unwrap();
    rig.settled().await;
    let (_, findings) = rig.report().await;
    assert_eq!((findings[0].code, findings[0].severity), ("log_slow", Severity::Critical));
    assert!(findings[0].evidence[0].ends_with("99 % within 6.0 s, at most 6.0 s"), "{findings:?}");
    rig.clock.advance(LONGER_THAN_A_REPORT);
    assert_eq!(rig.codes().await, [""; 0]);
    rig.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reports_a_hanging_and_then_a_slow_backend_commit() {
    let rig = Rig::start(-1).await;
    let syncs = rig.file_disk.calls(Call::SyncData);
    rig.file_disk.hold(Call::SyncData);
    rig.propose("a", "1").await.unwrap();
    rig.settled().await;
    let written = rig.flush();
    rig.until(|rig| rig.file_disk.calls(Call::SyncData) > syncs).await;
    rig.clock.advance(5 * SECOND);
    let (report, findings) = rig.report().await;
    assert_eq!(findings[0].code, "backend_commit_stuck", "{findings:?}");
    assert_eq!(findings.len(), 1);
    assert!(report.indexes.written < report.indexes.applied, "{:?}", report.indexes);
    rig.file_disk.release();
    written.await.unwrap();
    let (_, findings) = rig.report().await;
    assert_eq!((findings[0].code, findings[0].severity), ("backend_commit_slow", Severity::Warning));
    rig.clock.advance(LONGER_THAN_A_REPORT);
    assert_eq!(rig.codes().await, [""; 0]);
    rig.stop().await;
}

/// Applies a write while another thread holds the store's write transaction for `took`. Returns the findings during
/// that time.
async fn findings_during_an_apply_of(rig: &Rig, took: Duration) -> Vec<Finding> {
    let (begun, release) = (Arc::new(Barrier::new(2)), Arc::new(Barrier::new(2)));
    let holder = thread::spawn({
        let (begun, release, store) = (Arc::clone(&begun), Arc::clone(&release), rig.state.store.clone());
        move || {
            let write = store.write();
            begun.wait();
            release.wait();
            drop(write);
        }
    });
    begun.wait();
    let write = rig.propose("a", "1");
    rig.until(|rig| rig.metrics.stages.of(Stage::Apply).recent().running.is_some()).await;
    rig.clock.advance(took);
    let (report, findings) = rig.report().await;
    assert_eq!((report.indexes.proposed, report.indexes.committed), (3, 3));
    assert_eq!(report.indexes.applied, 2);
    release.wait();
    holder.join().unwrap();
    write.await.unwrap();
    rig.settled().await;
    findings
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reports_a_hanging_apply() {
    let rig = Rig::start(-1).await;
    let findings = findings_during_an_apply_of(&rig, 8 * SECOND).await;
    let [finding] = &findings[..] else { panic!("{findings:?}") };
    assert_eq!((finding.code, finding.severity), ("apply_stuck", Severity::Critical));
    assert_eq!(finding.evidence[1], "proposed 3, committed 3 (0 behind), applied 2 (1 behind)");
    rig.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reports_a_slow_apply_for_a_minute() {
    let rig = Rig::start(-1).await;
    assert_eq!(findings_during_an_apply_of(&rig, SECOND / 2).await, []);
    assert_eq!(rig.codes().await, ["apply_slow"]);
    rig.clock.advance(LONGER_THAN_A_REPORT);
    assert_eq!(rig.codes().await, [""; 0]);
    rig.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reports_a_watch_that_its_client_does_not_read() {
    const WRITES: usize = 10_001;
    let rig = Rig::start(-1).await;
    let mut session = rig.services.watch.open(Caller::default(), false, None);
    let everything = Bytes::from_static(b"\0");
    let create = pb::WatchCreateRequest { key: everything.clone(), range_end: everything, ..Default::default() };
    let request = pb::watch_request::RequestUnion::CreateRequest(create);
    session.handle(pb::WatchRequest { request_union: Some(request) });
    rig.until(|rig| rig.metrics.watcher_total.get() == 1).await;
    for part in 0..WRITES.div_ceil(1_000) {
        let writes = (part * 1_000..WRITES.min((part + 1) * 1_000)).map(|n| rig.propose(&format!("k{n}"), "value"));
        join_all(writes).await.into_iter().for_each(Result::unwrap);
    }
    // The watch thread may process the last write after the client has received its response.
    let caught_up = async {
        loop {
            let (report, findings) = rig.report().await;
            if report.watches.as_ref().is_some_and(|watches| watches.revision == report.revision) {
                break (report, findings);
            }
        }
    };
    let (report, findings) = timeout(Duration::from_secs(60), caught_up).await.unwrap();
    let [finding] = &findings[..] else { panic!("{findings:?}") };
    assert_eq!((finding.code, finding.severity), ("watches_behind", Severity::Warning));
    let stream = &report.watches.unwrap().streams[0];
    assert_eq!((stream.lag_revisions, stream.lagging), (10_001, 1), "{stream:?}");
    assert!(finding.evidence[0].contains("of the member itself: 10001 revisions behind"), "{finding:?}");
    drop(session);
    rig.until(|rig| rig.metrics.watch_stream_total.get() == 0).await;
    assert_eq!(rig.codes().await, [""; 0]);
    rig.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reports_a_quota_that_is_nearly_full_and_then_full() {
    const QUOTA_BYTES: i64 = 1 << 20;
    let rig = Rig::start(QUOTA_BYTES).await;
    let value = Bytes::from(vec![b'v'; 64 << 10]);
    let mut low = None;
    for n in 0.. {
        let request = pb::PutRequest { key: format!("k{n}").into(), value: value.clone(), ..Default::default() };
        match rig.services.kv.put(&Caller::default(), request).await {
            Ok(_) => low = low.or(rig.report().await.1.pop().map(|finding| finding.code)),
            Err(error) => {
                assert_eq!(error, ApiError::NoSpace);
                break;
            }
        }
        assert!(n < 64, "no refusal");
    }
    assert_eq!(low, Some("quota_low"), "the warning comes first");
    let (report, findings) = rig.report().await;
    let [finding] = &findings[..] else { panic!("{findings:?}") };
    assert_eq!((finding.code, finding.severity), ("quota_full", Severity::Critical));
    assert!(report.storage.nospace && report.storage.used_bytes > QUOTA_BYTES as u64 / 2);
    rig.until(|rig| rig.metrics.nospace_alarm.get() == 1).await;
    rig.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reports_reads_that_are_open_for_long_and_a_waiting_compaction() {
    let rig = Rig::start(-1).await;
    rig.propose("a", "1").await.unwrap();
    rig.settled().await;
    let request = pb::RangeRequest { key: "a".into(), range_end: "z".into(), ..Default::default() };
    let list = rig.services.kv.range(&Caller::default(), &request).await.unwrap();
    rig.clock.advance(59 * SECOND);
    assert_eq!(rig.codes().await, [""; 0], "not yet");
    rig.clock.advance(SECOND);
    let (report, findings) = rig.report().await;
    let [finding] = &findings[..] else { panic!("{findings:?}") };
    assert_eq!((finding.code, finding.severity), ("read_held", Severity::Warning));
    assert_eq!(finding.evidence[0], "a range that its client does not read to the end, open for 60.0 s, at revision 2");
    assert_eq!((report.open_reads.total, report.open_reads.oldest[0].kind), (1, ReadKind::Range));
    rig.until(|rig| rig.metrics.oldest_read_age.get() == 60.0).await;

    rig.propose("a", "2").await.unwrap();
    let compaction = pb::CompactionRequest { revision: 3, physical: false };
    rig.services.kv.compact(&Caller::default(), compaction).await.unwrap();
    rig.flush().await.unwrap();
    let (report, findings) = rig.report().await;
    let phase = report.compaction.map(|compaction| (compaction.phase, compaction.target_revision));
    assert_eq!(phase, Some((CompactionPhase::Reads, 3)));
    assert_eq!(findings[0].evidence[2], "the compaction to revision 3 has been waiting for reads for 0 us");
    drop(list);
    rig.settled().await;
    assert_eq!(rig.codes().await, [""; 0]);

    let snapshot = rig.services.maintenance.snapshot(&Caller::default(), pb::SnapshotRequest {}).await.unwrap();
    rig.clock.advance(599 * SECOND);
    assert_eq!(rig.codes().await, [""; 0], "a backup may take its time");
    rig.clock.advance(SECOND);
    let (report, findings) = rig.report().await;
    assert_eq!(findings[0].sentence, "A read has been open for 600 s: it keeps pages of the file.");
    assert_eq!(report.open_reads.oldest[0].kind, ReadKind::File);
    drop(snapshot);
    assert_eq!(rig.codes().await, [""; 0]);
    rig.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reports_a_full_disk() {
    let rig = Rig::start(-1).await;
    rig.file_disk.set_full(true);
    let refused = rig.consensus.propose(command(put("key", &"v".repeat(1 << 20)))).await;
    assert!(matches!(refused, Err(crate::base::error::ApiError::DiskFull(_))), "{refused:?}");
    let (_, findings) = rig.report().await;
    assert_eq!((findings[0].code, findings[0].severity), ("disk_full", Severity::Critical), "{findings:?}");
    rig.stop().await;
}
