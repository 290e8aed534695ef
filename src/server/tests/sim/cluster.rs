//! The machines of a cluster, the steps of its operator, and the checks of its state.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use tempfile::TempDir;
use tokio::time::{Instant, sleep};

use super::{
    host::{Network, url},
    machine::{BALANCE, Files, Machine, copy_dir},
};
use crate::{
    base::{config::Settings, error::ApiError, proto::etcdserverpb as pb},
    cluster::node::Mode,
    server::tests::config,
    service::tests::{clock::Clocks, cluster::simulate},
    store::members::FEATURE_LEVEL,
};

pub(super) const SECOND: Duration = Duration::from_secs(1);
/// Time after the last fault in which a cluster with a majority of intact files must serve.
const RECOVERY_MAX: Duration = Duration::from_secs(60);

/// The way in which an operator starts a copy of a data dir on another machine.
#[derive(Clone, Copy, Debug)]
pub(super) enum Copied {
    /// All files, with another name and another URL.
    Whole,
    /// The same without the log.
    WithoutLog,
    /// Without the log, and with the flags of the original.
    WithSameFlags,
    /// Only the flags of the original.
    Empty,
}

impl Copied {
    pub(super) const ALL: [Copied; 4] = [Copied::Whole, Copied::WithoutLog, Copied::WithSameFlags, Copied::Empty];
}

pub(super) struct Cluster {
    pub(super) machines: Vec<Arc<Machine>>,
    pub(super) network: Arc<Network>,
    pub(super) clocks: Arc<Clocks>,
    copies: Mutex<Vec<Arc<Machine>>>,
    dir: TempDir,
}

/// Runs a test on a cluster whose files contain [`BALANCE`]. `REVGATE_SHOW_EVENTS` prints the logs of the members.
pub(super) fn with_cluster<T: Send + 'static, F: Future<Output = T> + Send>(
    seed: u64,
    size: usize,
    test: impl FnOnce(Arc<Cluster>) -> F + Send + 'static,
) -> T {
    simulate(seed, async move {
        let _logs = std::env::var_os("REVGATE_SHOW_EVENTS").map(|_| show_logs());
        let cluster = Arc::new(Cluster::new(size));
        cluster.fill().await;
        let result = Box::pin(test(Arc::clone(&cluster))).await;
        let copies = cluster.copies.lock().clone();
        for machine in cluster.machines.iter().chain(&copies) {
            machine.kill().await;
        }
        result
    })
}

fn show_logs() -> tracing::subscriber::DefaultGuard {
    use tracing_subscriber::{filter::Targets, fmt, layer::SubscriberExt as _};
    struct Uptime(Instant);
    impl fmt::time::FormatTime for Uptime {
        fn format_time(&self, writer: &mut fmt::format::Writer<'_>) -> std::fmt::Result {
            write!(writer, "{:.3}", self.0.elapsed().as_secs_f64())
        }
    }
    let lines = fmt::fmt().with_timer(Uptime(Instant::now())).with_target(false).with_ansi(false).finish();
    tracing::subscriber::set_default(lines.with(Targets::new().with_target("revgate", tracing::Level::INFO)))
}

impl Cluster {
    fn new(size: usize) -> Cluster {
        let (dir, network, clocks) = (tempfile::tempdir().unwrap(), Arc::<Network>::default(), Clocks::new(false));
        *clocks.step.lock() = 1_800_000_000 * SECOND;
        let machine = |number: usize| {
            let mut settings = Settings {
                name: format!("m{number}"),
                initial_cluster: (0..size).map(|each| (format!("m{each}"), vec![url(each)])).collect(),
                heartbeat_interval: SECOND / 4,
                election_timeout: SECOND,
                wal_segment_bytes: 256 << 10,
                // The thread of the data file has a real clock.
                backend_batch_interval: 3_600 * SECOND,
                ..config(&dir.path().join(number.to_string()))
            };
            (settings.integrity.scrub_interval, settings.peers.has_advertised_urls) = (Some(3 * SECOND), true);
            Machine::new(number, settings, clocks.of(number as u64), Arc::clone(&network))
        };
        Cluster { machines: (0..size).map(machine).collect(), network, clocks, copies: Mutex::default(), dir }
    }

    async fn fill(&self) {
        self.machines.iter().for_each(Machine::start);
        let is_ready = |machine: &Arc<Machine>| {
            machine.running().is_some_and(|each| each.state.members.feature_level() == FEATURE_LEVEL)
        };
        self.wait("the cluster is created", || self.machines.iter().all(is_ready)).await;
        self.machines[0].put("account", BALANCE).await.unwrap();
        self.machines[0].put("later", "write").await.unwrap();
        sleep(SECOND / 2).await;
        self.commit_files();
    }

    pub(super) fn commit_files(&self) {
        self.machines
            .iter()
            .filter_map(|machine| machine.running())
            .for_each(|each| each.state.store.flush(Box::new(drop)));
    }

    pub(super) fn leader(&self) -> Option<Arc<Machine>> {
        let leads = |machine: &&Arc<Machine>| {
            machine.running().is_some_and(|each| each.services.core.consensus.status().is_leader)
        };
        self.machines.iter().find(leads).cloned()
    }

    pub(super) fn cut(&self, a: &Machine, b: &Machine) {
        self.network.cut.lock().insert((a.number, b.number));
    }

    pub(super) fn start_copy(&self, original: &Machine, how: Copied) -> Arc<Machine> {
        let (number, mut settings) = (self.machines.len() + self.copies.lock().len(), original.settings.lock().clone());
        settings.data_dir = self.dir.path().join(number.to_string());
        if let Copied::Whole | Copied::WithoutLog = how {
            settings.name = "copy".into();
            settings.initial_cluster = [("copy".into(), vec![url(number)])].into();
        }
        let copy = Machine::new(number, settings, self.clocks.of(number as u64), Arc::clone(&self.network));
        if !matches!(how, Copied::Empty) {
            copy_dir(&original.dir(), &copy.dir());
        }
        if !matches!(how, Copied::Whole) {
            copy.hide(Files::Log);
        }
        copy.start();
        self.copies.lock().push(Arc::clone(&copy));
        copy
    }

    /// Removes a member by its name.
    pub(super) async fn remove(&self, machine: &Machine) -> Result<(), ApiError> {
        let name = machine.settings.lock().name.clone();
        let leader = self.leader().ok_or(ApiError::NoLeader)?;
        let remove = leader.call(|services, caller| async move {
            let listed = services.cluster.member_list(&caller, pb::MemberListRequest { linearizable: true }).await?;
            let id = listed.members.iter().find(|member| member.name == name).ok_or(ApiError::MemberNotFound)?.id;
            services.cluster.member_remove(&caller, pb::MemberRemoveRequest { id }).await
        });
        remove.await.map(drop)
    }

    /// Returns the id that the leader lists for the URL of a machine.
    pub(super) fn listed_id(&self, machine: &Machine) -> Option<u64> {
        let members = self.leader()?.running()?.state.members.list();
        members.iter().find(|member| member.peer_urls == [url(machine.number)]).map(|member| member.id)
    }

    fn describe(&self) -> String {
        let describe = |machine: &Arc<Machine>| {
            let core = machine.running().map(|running| running.services.core);
            let state = core.map(|core| (core.mode(), core.alarms.list().len(), core.consensus.status()));
            format!(
                "\nm{}: {state:x?}, ids {:x?}, exit {:?}",
                machine.number,
                machine.ids.lock(),
                machine.exits.lock().last()
            )
        };
        self.machines.iter().map(describe).collect()
    }

    pub(super) async fn wait(&self, what: &str, condition: impl Fn() -> bool) {
        let deadline = Instant::now() + RECOVERY_MAX;
        while !condition() {
            assert!(Instant::now() < deadline, "timed out waiting until {what}:{}", self.describe());
            sleep(SECOND / 200).await;
        }
    }

    /// Returns the leader if the machine is cut off from it, which Raft does not overcome. Otherwise returns the machine.
    fn stand_in(&self, machine: &Arc<Machine>) -> Arc<Machine> {
        self.leader()
            .filter(|leader| self.network.is_cut((leader.number, machine.number)))
            .unwrap_or_else(|| Arc::clone(machine))
    }

    /// Waits until each of these machines votes, accepts a write, and reads the right balance.
    pub(super) async fn expect_service(&self, invariant: &str, machines: &[Arc<Machine>]) {
        let deadline = Instant::now() + RECOVERY_MAX;
        for machine in machines {
            while !serves(&self.stand_in(machine)).await {
                assert!(
                    Instant::now() < deadline,
                    "{invariant}: m{} does not serve:{}",
                    machine.number,
                    self.describe()
                );
                sleep(SECOND / 2).await;
            }
        }
    }
}

async fn serves(machine: &Machine) -> bool {
    let core = machine.running().map(|running| running.services.core);
    core.is_some_and(|core| core.mode() == Mode::Serving && core.members.voters().contains(&core.members.local_id()))
        && machine.put("probe", &fastrand::u64(..).to_string()).await.is_ok()
        && machine.get("account").await.inspect(|(_, value)| assert_eq!(value, BALANCE, "wrong response")).is_ok()
}
