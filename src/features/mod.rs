//! The features around the store. Each module has the tasks, the findings and the metrics of one feature.
//!
//! Features reach the store and the log only through the gate, and do not import each other.

pub(crate) mod backup;
pub(crate) mod follow;
pub(crate) mod oidc;
pub(crate) mod repair;
pub(crate) mod upgrade;
pub(crate) mod usage;

use std::sync::Arc;

use futures_util::FutureExt as _;
use tokio::task::JoinSet;

use self::{
    backup::Backup,
    follow::{Link, Migration},
    oidc::IssuerKeys,
    repair::Repair,
    upgrade::Upgrade,
    usage::UsageService,
};
use crate::{
    base::proto::{peerpb::member_report::Finding, profile::MemberCheck},
    cluster::node::Core,
};

/// A failed step of a background task, with a text for the operator.
type Failure = Box<dyn std::error::Error + Send + Sync>;

/// The part of a member's report that the active features contribute.
#[derive(Debug, Default)]
pub(crate) struct Health {
    pub(crate) checks: Vec<MemberCheck>,
    pub(crate) findings: Vec<Finding>,
    /// Flags that must be equal on all members that report them.
    pub(crate) settings: Vec<(&'static str, String)>,
}

/// The features of one member. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Features {
    pub(crate) backup: Arc<Backup>,
    pub(crate) migration: Migration,
    pub(crate) issuer_keys: Option<IssuerKeys>,
    pub(crate) repair: Repair,
    pub(crate) upgrade: Arc<Upgrade>,
    pub(crate) usage: UsageService,
}

impl Features {
    pub(crate) fn new(core: &Core, link: Option<Arc<Link>>) -> Features {
        Features {
            backup: Arc::new(Backup::new(core.clone())),
            migration: Migration { core: core.clone(), link },
            issuer_keys: core.oidc().cloned().map(IssuerKeys::new),
            repair: Repair::new(core.clone()),
            upgrade: Arc::new(Upgrade::new(core.clone())),
            usage: UsageService { core: core.clone(), monitor: Arc::default() },
        }
    }

    /// Checks the active features. Takes half a second at most.
    pub(crate) async fn health(&self) -> Health {
        let mut health = Health::default();
        self.repair.check(&mut health);
        self.migration.check(&mut health);
        self.issuer_keys.iter().for_each(|keys| keys.check(&mut health));
        self.backup.check(&mut health).await;
        self.usage.monitor.check(&self.usage.core, &mut health);
        health
    }

    /// Starts the tasks that need no thread of their own.
    pub(crate) fn spawn(&self, tasks: &mut JoinSet<()>) {
        let upgrade = Arc::clone(&self.upgrade);
        tasks.spawn(async move { upgrade.run().await }.boxed());
        tasks.spawn(follow::run(self.migration.clone()).boxed());
        tasks.spawn(self.repair.clone().run().boxed());
        tasks.spawn(usage::run(self.usage.core.clone(), Arc::clone(&self.usage.monitor)).boxed());
    }
}
