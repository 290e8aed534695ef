//! HTTP client for the trace collector. Requests run on the member's runtime, while the export thread of the library
//! waits for them.

use std::{
    io::Write as _,
    sync::atomic::{AtomicBool, Ordering},
};

use bytes::Bytes;
use flate2::{Compression, write::GzEncoder};
use hyper::{
    Request, Response,
    header::{CONTENT_ENCODING, HeaderValue},
};
use opentelemetry_http::{HttpClient, HttpError};
use reqwest::redirect::Policy;
use tokio::runtime::Handle;

use crate::{
    base::config::TracingConfig,
    net::{
        tls::{Authorities, ClientTls},
        with_causes,
    },
};

/// An HTTP client for a collector. The library limits a response to 4 MiB.
#[derive(Debug)]
pub(super) struct Collector {
    client: reqwest::Client,
    runtime: Handle,
    compresses: bool,
    /// True if the last request succeeded. Only changes are logged, so a missing collector does not cause a log line
    /// for each batch.
    is_healthy: AtomicBool,
}

impl Collector {
    /// Creates a client. Must be called within a tokio runtime.
    pub(super) fn new(config: &TracingConfig) -> Result<Collector, HttpError> {
        let identity = config.identity.as_ref().map(|(cert, key)| (&**cert, &**key));
        let tls = match &config.trusted_ca {
            _ if config.endpoint.starts_with("http://") => ClientTls::trusting(Some(Authorities::default())),
            Some(ca) => ClientTls::load(ca, identity),
            None => ClientTls::for_collector(identity),
        }?;
        // A batch is not repeated, so it must not meet an idle connection that the collector is closing.
        let builder = tls.http_client().pool_max_idle_per_host(0);
        let client = builder.no_proxy().redirect(Policy::none()).timeout(config.timeout).build()?;
        Ok(Collector {
            client,
            runtime: Handle::current(),
            compresses: config.compresses,
            is_healthy: AtomicBool::new(true),
        })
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

/// Removes the URL from an error, because its query can contain a secret.
fn without_url(error: HttpError) -> HttpError {
    error.downcast::<reqwest::Error>().map_or_else(|other| other, |error| error.without_url().into())
}

#[async_trait::async_trait]
impl HttpClient for Collector {
    async fn send_bytes(&self, mut request: Request<Bytes>) -> Result<Response<Bytes>, HttpError> {
        // The library's own compression would add a second implementation of gzip to the program.
        if self.compresses {
            let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
            encoder.write_all(request.body())?;
            *request.body_mut() = encoder.finish()?.into();
            request.headers_mut().insert(CONTENT_ENCODING, HeaderValue::from_static("gzip"));
        }
        let client = self.client.clone();
        let sending = self.runtime.spawn(async move { client.send_bytes(request).await });
        let outcome = sending.await.unwrap_or_else(|shutdown| Err(shutdown.into())).map_err(without_url);
        self.log_changes(&outcome);
        outcome
    }
}
