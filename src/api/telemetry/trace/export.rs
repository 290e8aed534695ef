//! HTTP client for the trace collector. Each request uses its own HTTP/1.1 connection, with TLS if the URL requires it.
//!
//! The HTTP clients of the OpenTelemetry library would add a second TLS library, so this client uses the libraries of
//! the server. Requests run on the member's runtime, while the export thread of the library waits for them.

use std::{
    future::Future,
    io,
    pin::Pin,
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::{
    Request, Response, Uri,
    client::conn::http1,
    header::{CONNECTION, HOST, HeaderValue},
};
use hyper_util::rt::TokioIo;
use opentelemetry_http::{HttpClient, HttpError};
use tokio::runtime::Handle;

use crate::api::net::{client_tls::ClientTls, dial::dial};

/// Largest response of a collector, in bytes.
const COLLECTOR_RESPONSE_BYTES_MAX: usize = 64 * 1024;

/// An HTTP client for a collector.
#[derive(Debug)]
pub(super) struct Collector {
    tls: Option<ClientTls>,
    within: Duration,
    runtime: Handle,
    /// True if the last request succeeded. Only changes are logged, so a missing collector does not cause a log line
    /// for each batch.
    is_healthy: AtomicBool,
}

impl Collector {
    /// Creates a client. Must be called within a tokio runtime.
    pub(super) fn new(tls: Option<ClientTls>, within: Duration) -> Collector {
        Collector { tls, within, runtime: Handle::current(), is_healthy: AtomicBool::new(true) }
    }

    fn log_changes(&self, outcome: &Result<Response<Bytes>, HttpError>) {
        let problem = match outcome {
            Ok(response) if response.status().is_success() => None,
            Ok(response) => Some(format!("status {}", response.status())),
            Err(error) => Some(error.to_string()),
        };
        let was_healthy = self.is_healthy.swap(problem.is_none(), Ordering::Relaxed);
        match problem {
            Some(problem) if was_healthy => tracing::warn!(problem, "collector does not accept traces, dropping them"),
            None if !was_healthy => tracing::info!("collector accepts traces again"),
            _ => {}
        }
    }
}

impl HttpClient for Collector {
    // The trait uses the `async_trait` macro, which generates this signature.
    fn send_bytes<'a, 'future>(
        &'a self,
        request: Request<Bytes>,
    ) -> Pin<Box<dyn Future<Output = Result<Response<Bytes>, HttpError>> + Send + 'future>>
    where
        'a: 'future,
        Self: 'future,
    {
        let (tls, within) = (self.tls.clone(), self.within);
        let sending = self.runtime.spawn(async move {
            let late = || io::Error::new(io::ErrorKind::TimedOut, format!("no response within {within:?}"));
            tokio::time::timeout(within, send(tls, within, request)).await.map_err(|_| late())?
        });
        Box::pin(async move {
            let outcome = match sending.await {
                Ok(outcome) => outcome,
                // The runtime is shutting down.
                Err(error) => Err(error.into()),
            };
            self.log_changes(&outcome);
            outcome
        })
    }
}

async fn send(
    tls: Option<ClientTls>,
    within: Duration,
    mut request: Request<Bytes>,
) -> Result<Response<Bytes>, HttpError> {
    let uri = std::mem::take(request.uri_mut());
    let authority = uri.authority().ok_or("a URL without a host")?;
    let headers = request.headers_mut();
    headers.insert(HOST, HeaderValue::from_str(authority.as_str())?);
    headers.insert(CONNECTION, HeaderValue::from_static("close"));
    *request.uri_mut() = uri.path_and_query().map_or_else(Uri::default, |path| Uri::from(path.clone()));
    let load_tls = || tls.ok_or_else(|| io::Error::other("https needs --distributed-tracing-trusted-ca-file"));
    let stream = dial(&uri.to_string(), within, load_tls).await?;
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    let response = async {
        let (head, body) = sender.send_request(request.map(Full::new)).await?.into_parts();
        let body = Limited::new(body, COLLECTOR_RESPONSE_BYTES_MAX).collect().await?.to_bytes();
        Ok::<_, HttpError>(Response::from_parts(head, body))
    };
    // The connection must be polled until the response is complete. It is then dropped.
    let mut connection = std::pin::pin!(connection);
    let mut response = std::pin::pin!(response);
    tokio::select! {
        response = &mut response => response,
        ended = &mut connection => {
            ended?;
            response.await
        }
    }
}
