//! Start and shutdown of one member.
//!
//! [`Server`] starts the layers from the bottom up and stops them from the top down, so that each layer can rely on
//! those below it. The listeners are bound first, so that an address in use is reported before any file is changed.

mod bootstrap;
pub mod client;
mod clients;
mod data_dir;
mod empty_store;
mod engine;
mod error;
pub(crate) mod flags;
mod host;
mod identity;
mod layout;
mod lifecycle;
mod listen;
pub(crate) mod logging;
mod memory_limit;
mod monitor;
pub(crate) mod offline;
mod open_store;
mod ownership;
pub(crate) mod panic_hook;
mod peers;
pub(crate) mod process;
mod repair;
mod roster;
pub(crate) mod snapshot_hash;
mod start_check;
mod stored_state;
mod systemd;
#[cfg(test)]
mod tests;
mod tls;
mod token_provider;
mod wal_link;

use std::{
    future::Future,
    net::SocketAddr,
    path::Path,
    sync::Arc,
    time::{Duration, Instant},
};

use crate::{
    api::{HttpServer, Tracing},
    base::{
        config::Settings,
        metrics::{Detail, Metrics, Time},
        task::pool::start_blocking_threads,
    },
    cluster::{consensus::ConsensusError, node::WorkKind},
    store::disk::{Disk, RealDisk, UnsyncedDisk},
};

pub use self::error::ServerError;
use self::{
    client::Client,
    clients::ClientListeners,
    engine::{Engine, store_log_position},
    error::MemberError,
    host::RealHost,
    lifecycle::Lifecycle,
    listen::SocketFile,
};
pub(crate) use self::{data_dir::has_data, ownership::has_own_data};

/// Time for which a member with damaged files waits for its clients before the repair.
const REPAIR_DRAIN_TIMEOUT: Duration = Duration::from_millis(200);
/// Pause before [`Server::ready`] asks the cluster again.
const READY_RETRY_PAUSE: Duration = Duration::from_millis(50);

/// A running member.
///
/// It installs no signal handler and no logger, and never exits the process. One process can run several members, each
/// with its own data dir and addresses. [`Settings::from_flags`] returns the settings.
///
/// ```
/// use revgate::{config::Settings, server::Server};
///
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let dir = tempfile::tempdir()?;
/// # let data_dir = dir.path().to_str().ok_or("path is not UTF-8")?;
/// let settings = Settings::from_flags(["--data-dir", data_dir, "--listen-client-urls", "http://127.0.0.1:0"])?;
/// let server = Server::start_with(settings).await?;
/// server.ready().await?;
/// server.client().put("app/color", "blue").await?;
/// server.stop().await?;
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct Server {
    http: HttpServer,
    urls: Vec<String>,
    metrics_urls: Vec<String>,
    _socket_files: Vec<SocketFile>,
    engine: Engine,
    lifecycle: Lifecycle,
}

impl Server {
    /// Starts a member and returns when it is ready to serve. A start that fails or is canceled leaves only files
    /// behind, which the next start can use.
    pub async fn start_with(settings: Settings) -> Result<Server, ServerError> {
        Ok(Server::start_on(Arc::new(RealDisk), settings).await?)
    }

    /// Starts a member on the given disk, which may inject failures.
    async fn start_on(mut disk: Arc<dyn Disk>, config: Settings) -> Result<Server, MemberError> {
        config.check_peer_port().map_err(MemberError::OpenPeerPort)?;
        if config.skips_syncs {
            tracing::warn!(
                "--unsafe-no-fsync is set: a power failure can lose acknowledged writes, or the whole store"
            );
            disk = Arc::new(UnsyncedDisk(disk));
        }
        Box::pin(Server::start_in(Lifecycle::new(Arc::new(RealHost(disk)), config), true)).await
    }

    /// Starts a member. If its files are damaged and it belongs to a cluster, replaces them first. `is_first` is false
    /// for the start after a repair.
    async fn start_in(mut lifecycle: Lifecycle, is_first: bool) -> Result<Server, MemberError> {
        start_blocking_threads().map_err(|error| MemberError::Worker(format!("cannot start a thread: {error}")))?;
        let config = &lifecycle.site.config.clone();
        let (begun, listeners, metrics, tls, engine) = loop {
            Box::pin(lifecycle.prepare()).await?;
            let (begun, listeners) = (Instant::now(), ClientListeners::bind(config)?);
            let detail = if config.extensive_metrics { Detail::Extensive } else { Detail::Basic };
            let metrics = Metrics::with(Time::system(), detail);
            let tls = tls::for_clients(config, &metrics)?;
            let client_urls = listen::advertised_urls(config, &listeners.grpc_urls);
            let started = Box::pin(lifecycle.start(client_urls, &metrics)).await;
            let disk = lifecycle.site.host.disk();
            if let Some(engine) = started.map_err(|error| start_check::without_restore(error, disk, config))? {
                break (begun, listeners, metrics, tls, engine);
            }
        };
        let (urls, metrics_urls) = (listeners.urls.clone(), listeners.metrics_urls.clone());
        let (state, services) = (&engine.state, &engine.services);
        let serve = async {
            // A member that has just joined may already count for the quorum.
            Box::pin(open_store::check(&services.core, is_first && !engine.has_joined())).await?;
            let tls = tls::or_self_signed(tls, config, &metrics)?;
            if engine.data_dir.has_separate_log() {
                store_log_position(&state.store, config.request_timeout()).await?;
            }
            let tracing = Tracing::of_member(config, state.members.local_id())?;
            listeners.serve(config, (tls, tracing), services.clone(), &metrics)
        };
        let (http, socket_files) = match serve.await {
            Ok(serving) => serving,
            Err(error) => {
                // A dropped engine would keep its files open for a moment, so that the next start could fail.
                if let Err(error) = engine.stop(()).await {
                    tracing::warn!(%error, "failed to close the files after a failed start");
                }
                return Err(error);
            }
        };

        metrics.build.with_label_values(&[crate::base::version::NUMBER, crate::base::version::BUILD]).set(1);
        metrics.version.with_label_values(&[&services.maintenance.versions().server]).set(1);
        metrics.cluster_version.with_label_values(&[&services.maintenance.cluster_version()]).set(1);
        metrics.id.with_label_values(&[&format!("{:x}", state.members.local_id())]).set(1);
        metrics.start_time_seconds.set(begun.elapsed().as_secs_f64());
        tracing::info!(
            member_id = format!("{:x}", state.members.local_id()),
            cluster_id = format!("{:x}", state.members.cluster_id()),
            revision = state.store.revision(),
            took = ?begun.elapsed(),
            "ready to serve"
        );
        Ok(Server { http, urls, metrics_urls, _socket_files: socket_files, engine, lifecycle })
    }

    /// Waits until the cluster has a leader and this member has caught up with it. [`Server::start_with`] waits for that
    /// only for a limited time. This call has no time limit: it waits for as long as the cluster lacks a quorum.
    ///
    /// # Errors
    /// A fatal error has occurred, or this member was removed from its cluster.
    pub async fn ready(&self) -> Result<(), ServerError> {
        let caught_up = async {
            while self.engine.services.core.confirm(WorkKind::Membership).await.is_err() {
                tokio::time::sleep(READY_RETRY_PAUSE).await;
            }
        };
        tokio::select! {
            biased;
            reason = self.failure() => Err(MemberError::Consensus(ConsensusError::Raft(reason)).into()),
            () = self.removed() => Err(MemberError::Removed { id: self.engine.state.members.local_id() }.into()),
            () = caught_up => Ok(()),
        }
    }

    /// Returns a client that calls this member without a socket. It has no user until [`Client::with_login`].
    ///
    /// ```
    /// # async fn example(server: revgate::server::Server) -> Result<(), revgate::server::client::Error> {
    /// server.client().put("app/color", "blue").await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn client(&self) -> Client {
        Client::new(self.http.api())
    }

    /// Returns the TCP addresses that clients connect to. A configured port 0 is replaced by the port that the system
    /// chose.
    pub fn addresses(&self) -> &[SocketAddr] {
        self.http.addresses()
    }

    /// Returns the URLs that clients connect to.
    pub fn urls(&self) -> &[String] {
        &self.urls
    }

    /// Returns the URLs of the listeners for health probes, metrics and debug reports.
    pub fn metrics_urls(&self) -> &[String] {
        &self.metrics_urls
    }

    /// Returns the path of the data dir.
    pub fn data_dir(&self) -> &Path {
        self.engine.data_dir.path()
    }

    /// Resolves with the reason if a fatal error occurs, such as a failed sync or a damaged record.
    ///
    /// Unless [`Server::can_repair`] returns true, the process must then exit immediately. Do not call
    /// [`Server::stop`], because it would write to the files after a failed write.
    pub fn failure(&self) -> impl Future<Output = String> + use<> {
        let consensus = self.engine.consensus.clone();
        async move { consensus.failed().await }
    }

    /// Returns true if the [`failure`](Server::failure) is due to damaged files, and other members have the data, or
    /// if another store has appeared in the data dir.
    pub fn can_repair(&self) -> bool {
        self.engine.can_repair()
    }

    /// Stops a member for which [`can_repair`](Server::can_repair) returns true, sets its files aside, and starts it with
    /// the data of the other members. While no repair is possible, it starts with its own files as soon as they open.
    ///
    /// # Errors
    /// The member has not failed, `--auto-repair` is off, the member was removed, or the new start fails. The member is
    /// then stopped.
    pub async fn repair(self) -> Result<Server, ServerError> {
        if !self.can_repair() {
            let reason = "the member has no damage that other members can repair";
            return Err(MemberError::Consensus(ConsensusError::Raft(reason.into())).into());
        }
        let Server { http, _socket_files: socket_files, engine, mut lifecycle, .. } = self;
        // Fails the waiting requests. The log may be unable to close cleanly.
        drop(engine.consensus.shutdown().await);
        let threads = http.drain(REPAIR_DRAIN_TIMEOUT).await;
        drop(socket_files);
        lifecycle.close(engine, threads).await?;
        Ok(Box::pin(Server::start_in(lifecycle, false)).await?)
    }

    /// Waits until this member is removed from its cluster. The caller must then stop the server.
    pub async fn removed(&self) {
        self.engine.removed().await;
    }

    /// Transfers the leadership, waits for clients up to the drain timeout, and closes all layers in order.
    pub async fn stop(self) -> Result<(), ServerError> {
        if !self.engine.state.members.local_removal().initialized() {
            Box::pin(self.engine.services.status.wait_until_dispensable()).await;
        }
        self.engine.consensus.retire().await;
        if self.engine.state.members.local_removal().initialized() {
            // Fails the waiting requests, because this member gets no more entries.
            self.engine.consensus.shutdown().await.map_err(MemberError::from)?;
        }
        let (drain_timeout, begun) = (self.lifecycle.site.config.drain_timeout, Instant::now());
        let threads = self.http.drain(drain_timeout).await;
        Ok(self.engine.stop_within(threads, drain_timeout.saturating_sub(begun.elapsed())).await?)
    }
}
