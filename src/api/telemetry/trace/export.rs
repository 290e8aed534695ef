//! HTTP client for the trace collector. Requests run on the member's runtime, while the export thread of the library
//! waits for them.

use std::{
    path::Path,
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use bytes::Bytes;
use hyper::{Request, Response};
use opentelemetry_http::{HttpClient, HttpError};
use reqwest::redirect::Policy;
use tokio::runtime::Handle;

use crate::client::{
    tls::{Authorities, ClientTls},
    with_causes,
};

/// An HTTP client for a collector. The library limits a response to 4 MiB.
#[derive(Debug)]
pub(super) struct Collector {
    client: reqwest::Client,
    runtime: Handle,
    /// True if the last request succeeded. Only changes are logged, so a missing collector does not cause a log line
    /// for each batch.
    is_healthy: AtomicBool,
}

impl Collector {
    /// Creates a client. Must be called within a tokio runtime.
    pub(super) fn new(ca: Option<&Path>, within: Duration) -> Result<Collector, HttpError> {
        let tls =
            ca.map_or_else(|| ClientTls::trusting(Some(Authorities::default())), |ca| ClientTls::load(ca, None))?;
        // A batch is not repeated, so it must not meet an idle connection that the collector is closing.
        let builder = tls.http_client().pool_max_idle_per_host(0);
        let client = builder.no_proxy().redirect(Policy::none()).timeout(within).build()?;
        Ok(Collector { client, runtime: Handle::current(), is_healthy: AtomicBool::new(true) })
    }

    fn log_changes(&self, outcome: &Result<Response<Bytes>, HttpError>) {
        let problem = match outcome {
            Ok(response) if response.status().is_success() => None,
            Ok(response) => Some(format!("status {}", response.status())),
            Err(error) => Some(with_causes(&**error)),
        };
        let was_healthy = self.is_healthy.swap(problem.is_none(), Ordering::Relaxed);
        match problem {
            Some(problem) if was_healthy => tracing::warn!(problem, "collector does not accept traces, dropping them"),
            None if !was_healthy => tracing::info!("collector accepts traces again"),
            _ => {}
        }
    }
}

#[async_trait::async_trait]
impl HttpClient for Collector {
    async fn send_bytes(&self, request: Request<Bytes>) -> Result<Response<Bytes>, HttpError> {
        let client = self.client.clone();
        let sending = self.runtime.spawn(async move { client.send_bytes(request).await });
        let outcome = sending.await.unwrap_or_else(|shutdown| Err(shutdown.into()));
        self.log_changes(&outcome);
        outcome
    }
}
