//! The listeners for clients and for metrics, from binding to serving.

use super::{
    error::ServerError,
    listen::{self, Listener, SocketFile},
};
use crate::{
    api::{HttpOptions, HttpServer, Serves, Tls, Tracing},
    config::Settings,
    metrics::Metrics,
    service::Services,
};

/// Listeners that are bound, but accept no connections yet.
pub(super) struct ClientListeners {
    clients: Vec<Listener>,
    metrics: Vec<Listener>,
    /// URLs for clients, with the ports that the system chose.
    pub(super) urls: Vec<String>,
    /// URLs for probes and metrics, with the ports that the system chose.
    pub(super) metrics_urls: Vec<String>,
}

impl ClientListeners {
    pub(super) fn bind(settings: &Settings) -> Result<ClientListeners, ServerError> {
        let clients = listen::bind(&settings.listen_client_urls, "--listen-client-urls")?;
        let metrics = listen::bind(&settings.listen_metrics_urls, "--listen-metrics-urls")?;
        let (urls, metrics_urls) = (listen::urls(&clients)?, listen::urls(&metrics)?);
        Ok(ClientListeners { clients, metrics, urls, metrics_urls })
    }

    /// Starts the API server. Keep the socket files until it has stopped.
    pub(super) fn serve(
        self,
        settings: &Settings,
        (tls, tracing): (Option<Tls>, Option<Tracing>),
        services: Services,
        metrics: &Metrics,
    ) -> Result<(HttpServer, Vec<SocketFile>), ServerError> {
        let clients = self.clients.into_iter().map(|listener| listener.into_http(Serves::Everything));
        let metrics_only = self.metrics.into_iter().map(|listener| listener.into_http(Serves::Metrics));
        let (listeners, socket_files): (Vec<_>, Vec<_>) = clients.chain(metrics_only).unzip();
        let options = HttpOptions {
            request_bytes_max: settings.request_bytes_max,
            connections_max: settings.connections_max,
            transport: settings.transport.clone(),
            request_log: settings.request_log.clone(),
            tracing,
            tls,
        };
        let server = HttpServer::start(listeners, options, services, metrics.clone()).map_err(ServerError::Http)?;
        Ok((server, socket_files.into_iter().flatten().collect()))
    }
}
