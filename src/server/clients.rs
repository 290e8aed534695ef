//! The listeners for clients and for metrics, from binding to serving.

use super::{
    error::MemberError,
    listen::{self, Listener, SocketFile},
};
use crate::{
    api::{ClientRequests, HttpServer, Serves, Tracing},
    base::{config::Settings, metrics::Metrics},
    net::tls_acceptor::Tls,
    service::Services,
};

/// Listeners that are bound, but accept no connections yet.
pub(super) struct ClientListeners {
    clients: Vec<Listener>,
    http_only: Vec<Listener>,
    metrics: Vec<Listener>,
    /// URLs for clients, with the ports that the system chose. The first one serves HTTP.
    pub(super) urls: Vec<String>,
    /// The part of `urls` that serves gRPC.
    pub(super) grpc_urls: Vec<String>,
    /// URLs for probes and metrics, with the ports that the system chose.
    pub(super) metrics_urls: Vec<String>,
}

impl ClientListeners {
    pub(super) fn bind(settings: &Settings) -> Result<ClientListeners, MemberError> {
        let clients = listen::bind(&settings.listen_client_urls, "--listen-client-urls", settings)?;
        let metrics = listen::bind(&settings.listen_metrics_urls, "--listen-metrics-urls", settings)?;
        let http_only = listen::bind(&settings.listen_client_http_urls, "--listen-client-http-urls", settings)?;
        let (grpc_urls, metrics_urls) = (listen::urls(&clients)?, listen::urls(&metrics)?);
        let urls = [listen::urls(&http_only)?, grpc_urls.clone()].concat();
        Ok(ClientListeners { clients, http_only, metrics, urls, grpc_urls, metrics_urls })
    }

    /// Starts the API server. Keep the socket files until it has stopped.
    pub(super) fn serve(
        self,
        settings: &Settings,
        (tls, tracing): (Option<Tls>, Option<Tracing>),
        services: Services,
        metrics: &Metrics,
    ) -> Result<(HttpServer, Vec<SocketFile>), MemberError> {
        let of_clients = if self.http_only.is_empty() { ClientRequests::All } else { ClientRequests::GrpcOnly };
        let (mut listeners, mut socket_files) = (Vec::new(), Vec::new());
        for (group, serves, requests) in [
            (self.http_only, Serves::Everything, ClientRequests::HttpOnly),
            (self.clients, Serves::Everything, of_clients),
            (self.metrics, Serves::Metrics, ClientRequests::All),
        ] {
            for (listener, file) in group.into_iter().map(|listener| listener.into_http(serves, requests)) {
                listeners.push(listener);
                socket_files.extend(file);
            }
        }
        let server = HttpServer::start(listeners, settings, tls, tracing, services, metrics.clone());
        Ok((server.map_err(MemberError::Http)?, socket_files))
    }
}
