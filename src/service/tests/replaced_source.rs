//! The followed source is emptied, restored and replaced at any moment, and keeps its cluster id and its address.

use std::{panic::catch_unwind, sync::Arc, time::Duration};

use futures_util::FutureExt as _;
use tokio::time::sleep;

use super::{
    cluster::{Cluster, Member, seeds, simulate},
    stack::{Stack, follow},
};
use crate::{
    base::proto::{authpb::UserAddOptions, etcdserverpb as pb, mvccpb::KeyValue, revgatepb::command::Request},
    cluster::{
        consensus::sim::spawn,
        node::{Mode, command},
    },
    service::Caller,
    store::{
        apply::ReplicatedState,
        mvcc::{KeyRange, RangeQuery},
    },
};

const STEPS: usize = 14;

type Keys = (i64, Vec<KeyValue>);
/// The state of authentication, and the names of the users.
type Users = (bool, Vec<String>);

fn keys(state: &ReplicatedState) -> Keys {
    let (mut cursor, mut kvs) = (state.store.range(&RangeQuery::all(KeyRange::From("\0".into()))).unwrap(), Vec::new());
    while cursor.next_chunk(100, &mut |kv| kvs.push(kv.to_owned())).unwrap() {}
    (state.store.revision(), kvs)
}

fn users(state: &ReplicatedState) -> Users {
    (state.auth.is_enabled(), state.auth.user_names())
}

/// Returns the put of a key that stays, so that each snapshot of this history shares a key with the copy.
fn anchor() -> Request {
    Request::Put(pb::PutRequest { key: "anchor".into(), ..Default::default() })
}

/// One history of the source.
struct Life {
    cluster: Arc<Cluster>,
    member: Arc<Member>,
    commands: Vec<Request>,
    states: Vec<(Keys, Users)>,
}

impl Life {
    async fn begin(commands: Vec<Request>) -> Life {
        let cluster = Cluster::start(1, None).await;
        let member = cluster.settle().await;
        let states = vec![(keys(&member.state), users(&member.state))];
        let mut life = Life { cluster, member, commands: Vec::new(), states };
        for request in commands {
            life.apply(request).await;
        }
        life
    }

    async fn apply(&mut self, request: Request) {
        let user = self.member.services.core.identify(&Caller::root()).unwrap();
        drop(self.member.consensus.propose(command(Some(user), request.clone())).await);
        self.commands.push(request);
        self.states.push((keys(&self.member.state), users(&self.member.state)));
    }

    /// Makes random changes. A restored source writes other values to the same few keys.
    async fn change(&mut self, count: usize) {
        let folder = if self.commands.first() == Some(&anchor()) { "first" } else { "other" };
        for _ in 0..count {
            let (key, unique) = (format!("{folder}/{}", fastrand::u8(..5)).into(), fastrand::u64(..).to_string());
            let options = Some(UserAddOptions { no_password: true });
            let add = |name| Request::AuthUserAdd(pb::AuthUserAddRequest { name, options, ..Default::default() });
            let request = match fastrand::u8(..16) {
                0..4 => Request::DeleteRange(pb::DeleteRangeRequest { key, ..Default::default() }),
                4 => add(unique),
                5 => {
                    self.apply(add("root".into())).await;
                    let grant = pb::AuthUserGrantRoleRequest { user: "root".into(), role: "root".into() };
                    self.apply(Request::AuthUserGrantRole(grant)).await;
                    Request::AuthEnable(pb::AuthEnableRequest {})
                }
                6 => Request::Compaction(pb::CompactionRequest {
                    revision: self.member.state.store.revision(),
                    physical: false,
                }),
                7 => Request::LeaseGrant(pb::LeaseGrantRequest { id: fastrand::i64(1..), ttl: 3_600 }),
                _ => Request::Put(pb::PutRequest { key, value: unique.into(), ..Default::default() }),
            };
            self.apply(request).await;
        }
    }

    fn has(&self, (keys, users): &(Keys, Users)) -> bool {
        // A listing reads the two parts of the users one after the other.
        let any = |is_equal: &dyn Fn(&(Keys, Users)) -> bool| self.states.iter().any(is_equal);
        any(&|state| state.0 == *keys) && any(&|state| state.1.1 == users.1) && any(&|state| state.1.0 == users.0)
    }
}

struct Run {
    cluster: Arc<Cluster>,
    stack: Arc<Stack>,
    lives: Vec<Life>,
    had_anchor: bool,
}

impl Run {
    fn source(&mut self) -> &mut Life {
        self.lives.last_mut().unwrap()
    }

    fn switch_to(&mut self, life: Life) {
        self.stack.source.set_reachable(false);
        *self.stack.source.replacement.lock() = Some(Arc::clone(&life.member));
        self.stack.source.set_reachable(true);
        self.lives.push(life);
    }

    /// Lets the cluster run, and checks each state that a member serves.
    async fn watch(&mut self, millis: u64) {
        for _ in 0..millis.div_ceil(10) {
            for member in self.cluster.members().iter().filter(|member| !member.state.store.has_gaps()) {
                let state = (keys(&member.state), users(&member.state));
                let has_anchor = state.0.1.iter().any(|kv| kv.key == "anchor");
                assert!(has_anchor || !self.had_anchor || state.0.0 == 1, "member {} has lost its keys", member.id);
                self.had_anchor |= has_anchor;
                assert!(
                    self.lives.iter().any(|life| life.has(&state)),
                    "member {} mixes histories: {state:?}",
                    member.id
                );
            }
            sleep(Duration::from_millis(10)).await;
        }
    }

    async fn step(&mut self, may_replace: bool) {
        match fastrand::u8(..12) {
            0 | 1 if may_replace => {
                let commands = &self.source().commands;
                let kept = commands.len().saturating_sub(fastrand::choice([1, 2, 3, 8, usize::MAX]).unwrap());
                let mut life = Box::pin(Life::begin(commands[..kept].to_vec())).await;
                life.change(fastrand::choice([0, 2, 6, 40]).unwrap()).await;
                self.switch_to(life);
            }
            2 => self.stack.source.set_reachable(false),
            3 => self.stack.source.set_reachable(true),
            4 => {
                let id = self.cluster.random_id();
                self.cluster.crash(id).await;
                Box::pin(self.cluster.restart(id)).await;
            }
            _ => self.source().change(fastrand::usize(1..5)).await,
        }
        self.watch(fastrand::u64(..if fastrand::bool() { 60 } else { 1_500 })).await;
    }
}

async fn run() {
    let (cluster, stack) = Stack::start(|_, settings| settings.follow = follow(false)).await;
    stack.source.set_reachable(false);
    let mut run = Run { cluster: Arc::clone(&cluster), stack, lives: Vec::new(), had_anchor: false };
    run.switch_to(Box::pin(Life::begin(vec![anchor()])).await);
    cluster.settle().await;
    let first_replacement = fastrand::usize(..STEPS);
    for step in 0..STEPS {
        Box::pin(run.step(step >= first_replacement)).await;
    }
    run.stack.source.set_reachable(true);
    let expected = run.source().states.last().cloned().unwrap();
    let is_stopped = |member: &Arc<Member>| member.state.members.follow.is_stopped();
    let is_equal = |member: &Arc<Member>| {
        member.services.core.mode() == Mode::Following && (keys(&member.state), users(&member.state)) == expected
    };
    let settled = async {
        while !cluster.members().iter().all(|member| is_stopped(member) || is_equal(member)) {
            run.watch(100).await;
        }
    };
    cluster.run_during(Duration::from_secs(60), settled).await.expect("the copy follows or stops");
    run.watch(10).await;
    for member in cluster.members() {
        assert!(run.lives.len() > 1 || !is_stopped(&member), "false stop: {:?}", member.state.members.follow.get());
        cluster.crash(member.id).await;
    }
    for source in run.lives.iter().map(|life| &life.cluster).chain([&run.stack.source.cluster]) {
        source.crash(1).await;
    }
}

#[test]
fn keys_and_users_belong_to_one_history() {
    let failed =
        Vec::from_iter(seeds().filter(|seed| catch_unwind(|| simulate(*seed, Box::pin(run()))).is_err()).take(5));
    assert!(failed.is_empty(), "seeds {failed:?} have failed");
}

#[test]
fn no_takeover_follows_a_successful_abort() {
    simulate(1, async {
        let (cluster, stack) = Stack::start(|_, settings| settings.follow = follow(false)).await;
        cluster.reach_mode(&*cluster.settle().await, Mode::Following).await;
        for millis in (10..2_000).step_by(3) {
            cluster.settle().await;
            let [first, second] = [(); 2].map(|()| cluster.member(cluster.random_id()).unwrap());
            let finish = spawn(async move { first.services.features.migration.finish(&Caller::root()).await }.boxed());
            sleep(Duration::from_millis(millis)).await;
            let aborted = second.services.features.migration.abort(&Caller::root()).await;
            assert_ne!(finish.await.unwrap().is_ok(), aborted.is_ok(), "after {millis} ms: {aborted:?}");
            cluster.run_for(Duration::from_millis(300)).await;
            assert_eq!(second.state.members.follow.has_taken_over(), aborted.is_err(), "after {millis} ms");
            assert_eq!(stack.source.member.state.alarms.list().is_empty(), aborted.is_ok(), "after {millis} ms");
            if aborted.is_err() {
                return assert!(millis > 100, "the aborts have covered no step");
            }
        }
        panic!("no abort came too late");
    });
}
