//! The features around the store. Each folder has the tasks, the findings and the metrics of one feature.
//!
//! Features reach the store and the log only through the gate, and do not import each other.

pub(crate) mod backup;
pub(crate) mod follow;
pub(crate) mod repair;
pub(crate) mod usage;

use std::sync::Arc;

use tokio::task::JoinSet;

use self::{
    backup::Backup,
    follow::{Link, Migration},
    repair::Repair,
    usage::UsageService,
};
use crate::member::Core;

/// A failed step of a background task, with a text for the operator.
type Failure = Box<dyn std::error::Error + Send + Sync>;

/// The features of one member. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Features {
    pub(crate) backup: Arc<Backup>,
    pub(crate) migration: Migration,
    pub(crate) repair: Repair,
    pub(crate) usage: UsageService,
}

impl Features {
    pub(crate) fn new(core: &Core, link: Option<Arc<Link>>) -> Features {
        Features {
            backup: Arc::new(Backup::new(core.clone())),
            migration: Migration { core: core.clone(), link },
            repair: Repair(core.clone()),
            usage: UsageService { core: core.clone(), monitor: Arc::default() },
        }
    }

    /// Starts the tasks that need no thread of their own.
    pub(crate) fn spawn(&self, tasks: &mut JoinSet<()>) {
        tasks.spawn(follow::run(self.migration.clone()));
        tasks.spawn(self.repair.clone().run());
        tasks.spawn(usage::run(self.usage.core.clone(), Arc::clone(&self.usage.monitor)));
    }
}
