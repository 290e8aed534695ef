//! The starts of a member within one process.

use std::sync::Arc;

use super::{data_dir::DataDir, engine::Engine, error::ServerError, host::Host, repair, roster::Roster};
use crate::{
    config::{FirstStart, Settings},
    metrics::Metrics,
};

/// Decides what precedes each attempt to start the engine.
#[derive(Debug)]
pub(super) struct Lifecycle {
    host: Arc<dyn Host>,
    pub(super) config: Settings,
    used: Settings,
    is_repairing: bool,
    is_rejoining: bool,
    damage: Option<(Roster, String)>,
}

impl Lifecycle {
    pub(super) fn new(host: Arc<dyn Host>, config: Settings) -> Lifecycle {
        Lifecycle { host, used: config.clone(), config, is_repairing: false, is_rejoining: false, damage: None }
    }

    /// Waits until an attempt is due.
    pub(super) async fn prepare(&mut self) -> Result<(), ServerError> {
        if let Some((roster, damage)) = self.damage.take() {
            if self.is_repairing {
                tokio::time::sleep(self.config.election_timeout).await;
            }
            repair::begin(&*self.host, &self.config, roster, damage).await?;
            self.is_rejoining = false;
        }
        if !self.is_rejoining {
            let repairing = repair::resume(&**self.host.disk(), &self.config)?;
            self.is_repairing = repairing.is_some();
            self.used = repairing.unwrap_or_else(|| self.config.clone());
        }
        Ok(())
    }

    /// Makes an attempt. Returns `None` if another one must follow.
    pub(super) async fn start(
        &mut self,
        client_urls: Vec<String>,
        metrics: &Metrics,
    ) -> Result<Option<Engine>, ServerError> {
        metrics.repairing.set(self.is_repairing.into());
        let (disk, config) = (self.host.disk(), &mut self.used);
        let may_rejoin = config.peers.rejoin && !self.is_rejoining;
        match Engine::start(&self.host, config, client_urls, metrics).await {
            Ok(engine) => {
                if std::mem::take(&mut self.is_repairing) {
                    repair::finish(&**disk, &config.data_dir)?;
                }
                return Ok(Some(engine));
            }
            Err(removed @ ServerError::Removed { .. }) if may_rejoin && !config.first_start_errors.is_empty() => {
                let reasons = config.first_start_errors.iter().cloned().chain([removed.to_string()]).collect();
                return Err(ServerError::FirstStart { data_dir: config.data_dir.clone(), reasons });
            }
            Err(ServerError::Removed { id }) if may_rejoin && config.initial_cluster.len() > 1 => {
                let path = DataDir::open(disk, config)?.set_aside(&**disk, id)?;
                tracing::warn!(former_data = %path.display(), "member was removed from the cluster, joining again");
                (config.peers.first_start, self.is_rejoining) = (FirstStart::Join, true);
            }
            Err(error) => {
                let Some(damage) = error.damage().filter(|_| !config.peers.force_new_cluster) else {
                    return Err(error);
                };
                let Some(roster) = Roster::find(disk, config).filter(Roster::has_other_voters) else {
                    return Err(error);
                };
                if !matches!(error, ServerError::NeedsRepair { .. }) {
                    tracing::error!(what = damage, "found damage");
                }
                self.damage = Some((roster, damage));
            }
        }
        Ok(None)
    }

    /// Closes an engine whose files are condemned.
    pub(super) async fn close(&mut self, engine: Engine, threads: impl Sized) {
        self.damage = Roster::of(&engine.state.members).zip(Some(engine.consensus.failed().await));
        engine.abandon(threads).await;
    }
}
