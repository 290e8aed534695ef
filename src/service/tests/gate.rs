//! Every mode against every kind of request. Real causes lead to the modes, and the requests use the real services.

use std::{future::poll_fn, sync::Arc, time::Duration};

use futures_util::{FutureExt as _, TryStreamExt as _};

use super::{
    cluster::{Cluster, ELECTION_TIMEOUT, Member, drain, simulate, watch_all},
    differences::set_record,
    stack::{Stack, follow},
};
use crate::{
    base::{
        error::ApiError,
        proto::{
            etcdserverpb as pb,
            revgatepb::{CopyStart, FollowRequest, command::Request, follow_request::Step},
        },
    },
    cluster::{
        consensus::sim::spawn,
        node::{Mode, WorkKind, command},
    },
    service::{Caller, HoldRequest, Services, WatchOutput},
    store::usage::Quota,
};

const MODES: [Mode; 11] = [
    Mode::Serving,
    Mode::Comparing,
    Mode::AwaitingCopy,
    Mode::Copying,
    Mode::Following,
    Mode::ReadOnly,
    Mode::Unlinked,
    Mode::Detached,
    Mode::Quarantined,
    Mode::Failed,
    Mode::Suspended,
];

/// The modes that serve each request, in the order of [`MODES`]. The rows run in this order.
const TABLE: &str = "
    request          serving comparing awaiting copying following read_only unlinked detached quarantined failed suspended
    status           yes     yes       -        yes     yes       yes       yes      yes      yes         yes    yes
    live             yes     yes       yes      yes     yes       yes       yes      yes      yes         -      yes
    ready            yes     -         -        -       yes       yes       -        -        -           -      -
    ready_locally    yes     yes       -        -       yes       yes       yes      yes      -           -      yes
    login            yes     -         -        yes     yes       yes       yes      yes      yes         -      yes
    stale_get        yes     yes       -        -       yes       yes       yes      yes      -           -      yes
    stale_txn        yes     yes       -        -       yes       yes       yes      yes      -           -      yes
    stale_usage      yes     yes       -        -       yes       yes       yes      yes      -           -      yes
    revision_at      yes     yes       -        -       yes       yes       yes      yes      -           -      yes
    get              yes     -         -        -       yes       yes       -        -        -           -      yes
    history          yes     -         -        -       yes       yes       -        -        -           -      yes
    quotas           yes     -         -        -       yes       yes       -        -        -           -      yes
    leases           yes     -         -        -       yes       yes       -        -        -           -      yes
    time_to_live     yes     -         -        -       yes       yes       -        -        -           -      yes
    users            yes     -         -        yes     yes       yes       yes      yes      -           -      yes
    watch            yes     yes       -        -       yes       yes       yes      -        -           -      yes
    put              yes     -         -        -       yes       -         -        -        -           -      -
    txn              yes     -         -        -       yes       -         -        -        -           -      -
    delete           yes     -         -        -       yes       -         -        -        -           -      -
    grant            yes     -         -        -       yes       -         -        -        -           -      -
    renew            yes     yes       -        -       yes       -         -        -        yes         -      yes
    lock             yes     -         -        -       yes       -         -        -        -           -      -
    compact          yes     -         -        -       yes       -         -        -        -           -      -
    add_role         yes     -         -        -       -         -         -        -        -           -      -
    set_quota        yes     -         -        -       -         -         -        -        -           -      -
    members          yes     -         -        yes     yes       yes       yes      yes      yes         -      yes
    update_member    yes     -         -        yes     yes       yes       yes      yes      yes         -      yes
    alarms           yes     yes       -        yes     yes       yes       yes      yes      yes         -      yes
    hash             yes     yes       -        -       yes       yes       yes      yes      yes         -      yes
    hash_kv          yes     yes       -        -       yes       yes       yes      yes      yes         -      yes
    snapshot         yes     -         -        -       yes       yes       yes      yes      -           -      yes
    defragment       yes     yes       -        yes     yes       yes       yes      yes      -           -      -
    finish_upgrade   yes     -         -        yes     yes       yes       yes      yes      yes         -      yes
    clean_up         yes     -         -        -       yes       -         -        -        yes         -      yes
    task_expire      yes     -         -        -       -         -         -        -        -           -      -
    task_back_up     yes     -         -        -       yes       yes       yes      yes      -           -      yes
    task_import      -       -         yes      yes     yes       yes       -        -        -           -      -
    task_join        yes     -         yes      yes     yes       yes       yes      yes      -           -      -
    take_over        -       -         -        -       yes       -         -        -        -           -      -
";

/// Returns member 3 of a cluster whose flags allow a mode.
async fn start(mode: Mode) -> (Arc<Cluster>, Arc<Stack>, Arc<Member>) {
    let first = match mode {
        Mode::Serving | Mode::Comparing | Mode::Quarantined | Mode::Failed | Mode::Suspended => Mode::Serving,
        Mode::Copying | Mode::Following | Mode::Detached => Mode::Following,
        Mode::AwaitingCopy | Mode::ReadOnly | Mode::Unlinked => mode,
    };
    let (cluster, stack) = Stack::start(move |state, settings| {
        let lacks_flag = first == Mode::Serving || (mode == Mode::Unlinked && state.members.local_id() == 3);
        settings.follow = follow(mode == Mode::ReadOnly).filter(|_| !lacks_flag);
        settings.integrity.repairs = false;
    })
    .await;
    stack.source.set_reachable(mode != Mode::AwaitingCopy);
    let (leader, member) = (cluster.settle().await, cluster.member(3).unwrap());
    if leader.id == member.id {
        leader.consensus.resign("the test needs a follower").await;
    }
    cluster.settle().await;
    cluster.reach_mode(&member, first).await;
    (cluster, stack, member)
}

async fn cause(mode: Mode, cluster: &Cluster, stack: &Stack, member: &Member) {
    let commit = async |step| {
        let request = Request::Follow(FollowRequest { step: Some(step) });
        member.consensus.propose(command(None, request)).await.unwrap();
    };
    *cluster.damaged.lock() = Some(member.id);
    match mode {
        Mode::Comparing => member.services.core.set_comparing(true),
        Mode::Copying => {
            stack.source.set_reachable(false);
            let source_cluster_id = stack.source.member.state.members.cluster_id();
            commit(Step::StartCopy(CopyStart { source_cluster_id, compact_revision: 2, ..Default::default() })).await;
        }
        Mode::Detached => commit(Step::Stop("etcd was replaced".into())).await,
        Mode::Quarantined => {
            set_record(member, Some("extra"));
            member.put("key", "new").await.unwrap();
        }
        Mode::Suspended => member.state.store.faults().set_missing(Some("the log was removed".into())),
        Mode::Failed => member.consensus.condemn("the log is gone".into()),
        Mode::Serving | Mode::AwaitingCopy | Mode::Following | Mode::ReadOnly | Mode::Unlinked => {}
    }
    cluster.reach_mode(member, mode).await;
}

async fn send(request: &str, member: &Member) -> Result<(), ApiError> {
    let Services { kv, lease, lock, auth, cluster, maintenance, health, features, core, .. } = &member.services;
    let (caller, key) = (&Caller::default(), bytes::Bytes::from("key"));
    let expect = |is_served: bool| is_served.then_some(()).ok_or(ApiError::NoLeader);
    let passes = |checks: Vec<crate::service::Check>| expect(checks.iter().all(|check| check.failure.is_none()));
    let delete = pb::DeleteRangeRequest { key: key.clone(), ..Default::default() };
    match request {
        "status" => maintenance.status(caller, Default::default()).await.map(drop),
        "live" => passes(health.live_checks(&[]).await),
        "ready" => passes(health.ready_checks(&[], true).await),
        "ready_locally" => {
            passes(health.ready_checks(&["linearizable_read".into(), "data_corruption".into()], true).await)
        }
        "login" => expect(auth.authenticate(caller, Default::default()).await == Err(ApiError::AuthNotEnabled)),
        "stale_get" => member.get("key", true).await.map(drop),
        "stale_txn" => {
            let range = pb::RangeRequest { key, serializable: true, ..Default::default() };
            let success = vec![pb::RequestOp { request: Some(pb::request_op::Request::RequestRange(range)) }];
            kv.txn(caller, pb::TxnRequest { success, ..Default::default() }).await.map(drop)
        }
        "stale_usage" => features.usage.folder(caller, (b"", 1), true).await.map(drop),
        "revision_at" => kv.revision_at(caller, None, true).await.map(drop),
        "get" => member.get("key", false).await.map(drop),
        "history" => kv.history(caller, key, i64::MAX, 1, 1).await.map(drop),
        "quotas" => features.usage.quotas(caller, b"", false).await.map(drop),
        "leases" => lease.leases(caller, Default::default()).await.map(drop),
        "time_to_live" => lease.time_to_live(caller, Default::default()).await.map(drop),
        "users" => auth.user_list(caller, Default::default()).await.map(drop),
        "watch" => expect(
            matches!(drain(&mut watch_all(&member.services, 0)).first(), Some(WatchOutput::Control(created)) if !created.canceled),
        ),
        "put" => kv.put(caller, pb::PutRequest { key, ..Default::default() }).await.map(drop),
        "txn" => member.put("key", "by txn").await.map(drop),
        "delete" => kv.delete_range(caller, delete).await.map(drop),
        "grant" => member.grant_for(Duration::from_secs(600)).await.map(drop),
        "renew" => member.renew(1).await.map(drop),
        "lock" => lock
            .hold(caller, HoldRequest { name: key.clone(), holder: key, ttl: None, wait: Duration::ZERO }, None)
            .await
            .map(drop),
        "compact" => kv.compact(caller, pb::CompactionRequest { revision: 2, physical: false }).await.map(drop),
        "add_role" => auth.role_add(caller, pb::AuthRoleAddRequest { name: "new".into() }).await.map(drop),
        "set_quota" => {
            features.usage.set_quota(caller, key, Quota { keys: Some(9), ..Default::default() }).await.map(drop)
        }
        "members" => cluster.member_list(caller, pb::MemberListRequest { linearizable: true }).await.map(drop),
        "update_member" => cluster
            .member_update(caller, pb::MemberUpdateRequest { id: 3, peer_ur_ls: vec!["http://m3:2".into()] })
            .await
            .map(drop),
        "alarms" => maintenance.alarm(caller, Default::default()).await.map(drop),
        "hash" => maintenance.hash(caller, Default::default()).await.map(drop),
        "hash_kv" => maintenance.hash_kv(caller, Default::default()).await.map(drop),
        "snapshot" => maintenance.snapshot(caller, Default::default()).await?.try_next().await.map(drop),
        "defragment" => maintenance.defragment(caller, Default::default()).await.map(drop),
        "finish_upgrade" => features.upgrade.finish(caller).await.map(drop),
        "clean_up" => core.propose_own(Request::DeleteRange(delete)).await.map(drop),
        "task_expire" => core.admit(WorkKind::Expire).map(drop),
        "task_back_up" => core.admit(WorkKind::BackUp).map(drop),
        "task_import" => core.admit(WorkKind::Import).map(drop),
        "task_join" => core.admit(WorkKind::Join).map(drop),
        "take_over" => features.migration.finish(caller).await.map(drop),
        other => panic!("the table has the unknown request {other}"),
    }
}

#[test]
fn each_mode_serves_exactly_the_requests_of_the_table() {
    let run = |(column, mode): (usize, Mode)| {
        simulate(1, async move {
            let ((cluster, stack, member), mut wrong) = (start(mode).await, Vec::new());
            cause(mode, &cluster, &stack, &member).await;
            for row in TABLE.trim().lines().skip(1).map(|row| Vec::from_iter(row.split_whitespace())) {
                assert_eq!(member.services.core.mode(), mode);
                use ApiError::{Corrupt, MembershipRefused, NoLeader, Stopped, TimeoutWaitApplied};
                match (row[column + 1], send(row[0], &member).boxed().await) {
                    ("yes", Ok(()))
                    | ("-", Err(Corrupt | MembershipRefused(_) | NoLeader | Stopped | TimeoutWaitApplied)) => {}
                    (_, outcome) => wrong.push(format!("{} in {mode:?}: {outcome:?}", row[0])),
                }
            }
            let source = &stack.source.member.state;
            let is_untouched = source.store.revision() == 2 && source.alarms.list().is_empty();
            assert_eq!(is_untouched, mode != Mode::Following, "the source in {mode:?}");
            wrong
        })
    };
    assert_eq!(Vec::from_iter(MODES.into_iter().enumerate().flat_map(run)), [""; 0]);
}

#[test]
fn a_mode_ends_the_streams_that_it_cannot_serve() {
    for (mode, serves_snapshots) in
        [(Mode::Copying, false), (Mode::Detached, true), (Mode::Quarantined, false), (Mode::Failed, false)]
    {
        simulate(1, async move {
            let (cluster, stack, member) = start(mode).await;
            let (caller, mut session) = (Caller::default(), watch_all(&member.services, i64::MAX / 2));
            let mut snapshot = member.services.maintenance.snapshot(&caller, Default::default()).await.unwrap();
            let idle_watch = spawn(async move {
                while poll_fn(|context| session.poll_next(context)).await.is_some() {}
                session.failure()
            });
            cluster.run_for(ELECTION_TIMEOUT).await;
            assert!(!idle_watch.is_finished());
            cause(mode, &cluster, &stack, &member).await;
            // Waits for the thread of the hub, which wakes the watch.
            drain(&mut watch_all(&member.services, 0));
            let ended = cluster.run_during(ELECTION_TIMEOUT, idle_watch).await;
            assert_eq!(matches!(ended, Some(Ok(Some(_)))), mode != Mode::Copying, "{mode:?}: {ended:?}");
            assert_eq!(snapshot.try_next().await.is_ok(), serves_snapshots, "{mode:?}");
        });
    }
}

#[test]
fn a_read_only_leader_does_not_freeze_etcd_for_another_member() {
    simulate(1, async {
        let (cluster, stack) =
            Stack::start(|state, settings| settings.follow = follow(state.members.local_id() != 3)).await;
        let member = cluster.member(3).unwrap();
        cluster.reach_mode(&member, Mode::Following).await;
        member.consensus.resign("the test needs a follower").await;
        assert_ne!(cluster.settle().await.id, member.id);
        let error = send("take_over", &member).boxed().await.unwrap_err();
        assert!(error.to_string().contains("given up"), "{error}");
        assert_eq!(stack.source.member.state.alarms.list(), []);
        member.put("key", "new").await.unwrap();
    });
}

#[test]
fn a_shutdown_does_not_wait_for_the_events_of_an_incomplete_copy() {
    simulate(1, async {
        let (cluster, stack, member) = start(Mode::Copying).await;
        let mut session = watch_all(&member.services, 0);
        cause(Mode::Copying, &cluster, &stack, &member).await;
        member.state.store.skip_to(9);
        drain(&mut session);
        assert_eq!(session.failure(), Some(ApiError::Stopped));
    });
}
