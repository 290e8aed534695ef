//! Clusters whose members run the features that their settings select, as a server does.

use std::{sync::Arc, time::Duration};

use tokio_util::sync::CancellationToken;

use super::{
    backup::spawn_uploads,
    cluster::{Cluster, Conditions, Extension, Member},
    source::Source,
};
use crate::{
    base::{
        config::{BackupConfig, FollowConfig, Settings},
        metrics::Metrics,
    },
    cluster::{consensus::sim::spawn, node::Mode},
    features::{backup::tests::faulty_store::FaultyStore, follow::Link},
    service::Services,
    store::apply::ReplicatedState,
};

/// A pair of keys that protects nothing.
pub(super) const RECIPIENT: &str = "age1kl59xx7yj96fzzf7kmzsmhfz6uaz7mfp8puhrq7rceladmduv5ks3s2p7c";
pub(super) const IDENTITY: &str = "AGE-SECRET-KEY-1SK63KJFVCKXUJF0WHA9JRFZS06V09SDU6V3TF64YDU59CZV04NXS59AYUU";

/// Changes the settings, or the state, of a member before it starts.
type Configure = Box<dyn Fn(&ReplicatedState, &mut Settings) + Send + Sync>;

pub(super) struct Stack {
    pub(super) source: Arc<Source>,
    pub(super) bucket: FaultyStore,
    configure: Configure,
}

pub(super) fn follow(is_read_only: bool) -> Option<FollowConfig> {
    Some(FollowConfig { endpoints: vec!["http://etcd:1".into()], is_read_only, ca: None, identity: None, login: None })
}

pub(super) fn backup() -> Option<BackupConfig> {
    let retention = Duration::from_secs(7 * 86_400);
    Some(BackupConfig {
        url: "s3://bucket/folder".into(),
        retention,
        recipients: Vec::new(),
        uses_metadata: false,
        allows_plaintext: false,
    })
}

impl Stack {
    /// Starts three members. They have no leader yet.
    pub(super) async fn start(
        configure: impl Fn(&ReplicatedState, &mut Settings) + Send + Sync + 'static,
    ) -> (Arc<Cluster>, Arc<Stack>) {
        let stack = Arc::new(Stack {
            source: Source::start().await,
            bucket: FaultyStore::default(),
            configure: Box::new(configure),
        });
        let cluster = Cluster::new(Conditions::FAST, 3, None, Some(stack.clone()));
        // The clocks begin at 0, which stands for no time.
        *cluster.clock.step.lock() += Duration::from_secs(86_400);
        cluster.repair().await;
        (cluster, stack)
    }
}

impl Extension for Stack {
    fn prepare(&self, state: &ReplicatedState, settings: &mut Settings) -> Option<Link> {
        (self.configure)(state, settings);
        if settings.backup.is_some() {
            state.store.start_journal(1 << 20).unwrap();
        }
        Some(Link::new(settings, settings.follow.as_ref()?, self.source.dialer(), settings.data_dir.join("download")))
    }

    fn start(&self, services: &Services, _: &Metrics, power: &CancellationToken) {
        spawn(power.clone().run_until_cancelled_owned(services.features.repair.compare_at_start()));
        spawn_uploads(services, power, &self.bucket);
    }
}

impl Cluster {
    /// Waits until a member has published a mode.
    pub(super) async fn reach_mode(&self, member: &Member, mode: Mode) {
        let is_published = || (member.metrics.mode.with_label_values(&[mode.name()]).get() == 1).then_some(());
        self.run_within(Duration::from_secs(30), mode.name(), is_published).await;
    }
}
