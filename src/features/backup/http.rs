//! The HTTP client below the library for S3. It reads the server's clock, and decides which failures are repeated.

use std::{
    sync::atomic::{AtomicBool, AtomicUsize, Ordering},
    time::Duration,
};

use http_body_util::{BodyExt as _, Limited};
use hyper::header::DATE;
use object_store::{
    BackoffConfig, ClientConfigKey as Key, ClientOptions, RetryConfig,
    client::{HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService},
};
use tokio::time::Instant;

use super::clock::BucketClock;
use crate::{
    base::sync::Mutex,
    features::Failure,
    net::{
        tls::{Authorities, ClientTls},
        with_causes,
    },
};

/// Attempts after the first one, to bridge a short failure.
const FEW_RETRIES: usize = 4;
const WARNING_INTERVAL: Duration = Duration::from_secs(10);
/// Maximum size of one page of a list, in bytes.
const PAGE_BYTES_MAX: usize = 16 << 20;

/// The effort for a request that fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Retries {
    /// For a member, which reports a failure and tries again, and for a quick look.
    Few,
    /// For a command that would lose what it has downloaded.
    Many,
}

impl Retries {
    /// Returns the time limit of a request with its retries, without the time for its body.
    pub(super) fn time_max(self) -> Duration {
        Duration::from_secs(if self == Retries::Few { 20 } else { 600 })
    }

    /// Returns the time without a byte after which a request is repeated.
    fn silence_max(self) -> Option<Duration> {
        (self == Retries::Many).then_some(Duration::from_secs(15))
    }

    /// The library counts all resumptions of a download as its retries, so only [`Retries::time_max`] limits many.
    pub(super) fn config(self) -> RetryConfig {
        let (max_retries, secs) = if self == Retries::Few { (FEW_RETRIES, 1) } else { (100_000, 5) };
        let backoff = BackoffConfig { max_backoff: Duration::from_secs(secs), ..BackoffConfig::default() };
        RetryConfig { backoff, max_retries, retry_timeout: Duration::from_secs(24 * 3_600) }
    }
}

#[derive(Clone, Debug)]
pub(super) struct Connector {
    pub(super) clock: BucketClock,
    pub(super) retries: Retries,
    /// The certificates of the CA bundle.
    pub(super) authorities: Authorities,
}

impl Connector {
    /// Builds the client. That of the library refuses the self-signed certificates of `openssl req -x509`, and takes no
    /// other verifier. [`super::bucket::Bucket`] limits the time of each request by its size.
    fn client(&self, options: &ClientOptions) -> Result<reqwest::Client, Failure> {
        let mut authorities = self.authorities.clone();
        authorities.add_system_roots();
        let mut builder = ClientTls::trusting(Some(authorities))?.http_client();
        // The library has other values of these two options for the services that issue credentials.
        let allows_http = options.get_config_value(&Key::AllowHttp).is_some_and(|value| value == "true");
        if let Some(limit) = options.get_config_value(&Key::ConnectTimeout) {
            builder = builder.connect_timeout(humantime::parse_duration(&limit)?);
        }
        if let Some(limit) = self.retries.silence_max() {
            builder = builder.read_timeout(limit);
        }
        // A program that embeds a member may enable decompression, which would hide the sizes of objects.
        Ok(builder.no_gzip().no_brotli().no_zstd().no_deflate().https_only(!allows_http).build()?)
    }
}

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let client = self.client(options).map_err(|source| object_store::Error::Generic { store: "S3", source })?;
        let (client, settings) = (HttpClient::new(client), self.clone());
        let (has_responded, failures, warned_at) = Default::default();
        Ok(HttpClient::new(S3Connection { client, settings, has_responded, failures, warned_at }))
    }
}

#[derive(Debug)]
struct S3Connection {
    client: HttpClient,
    settings: Connector,
    has_responded: AtomicBool,
    failures: AtomicUsize,
    warned_at: Mutex<Option<Instant>>,
}

#[async_trait::async_trait]
impl HttpService for S3Connection {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let is_list = request.uri().query().is_some_and(|query| query.contains("list-type="));
        let sent = Instant::now();
        let response = self.client.execute(request).await.map_err(|error| self.classify(error))?;
        self.has_responded.store(true, Ordering::Relaxed);
        let date = response.headers().get(DATE).and_then(|date| date.to_str().ok());
        // A cache may repeat the date of an object, but not that of a list.
        if let Some(date) = date.filter(|_| is_list).and_then(|date| chrono::DateTime::parse_from_rfc2822(date).ok()) {
            self.settings.clock.record(date.timestamp_millis(), sent);
        }
        if response.status().is_server_error() || response.status() == hyper::StatusCode::TOO_MANY_REQUESTS {
            self.warn(&response.status().to_string());
        }
        if !is_list {
            return Ok(response);
        }
        // The library resumes the body of an object, but gives up on that of a list.
        let (head, body) = response.into_parts();
        let page = Limited::new(body, PAGE_BYTES_MAX).collect().await;
        let page = page.map_err(|error| self.classify(HttpError::new_boxed(HttpErrorKind::Interrupted, error)))?;
        Ok(HttpResponse::from_parts(head, page.to_bytes().into()))
    }
}

impl S3Connection {
    /// Gives an error the kind by which the library decides on a retry.
    fn classify(&self, error: HttpError) -> HttpError {
        if self.settings.retries == Retries::Few {
            return error;
        }
        // Without any response so far, the address or the certificate is probably wrong.
        if !self.has_responded.load(Ordering::Relaxed)
            && matches!(error.kind(), HttpErrorKind::Connect | HttpErrorKind::Unknown)
        {
            let is_last = self.failures.fetch_add(1, Ordering::Relaxed) >= FEW_RETRIES;
            return if is_last { HttpError::new(HttpErrorKind::Unknown, error) } else { error };
        }
        self.warn(&with_causes(&error));
        HttpError::new(HttpErrorKind::Interrupted, error)
    }

    fn warn(&self, error: &str) {
        let mut warned_at = self.warned_at.lock();
        if self.settings.retries == Retries::Many && warned_at.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL) {
            *warned_at = Some(Instant::now());
            tracing::warn!(error, "bucket fails, retrying for up to {:?}", Retries::Many.time_max());
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test fails by panicking")]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn plain_http_must_be_allowed() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        tokio::spawn(async move { drop(listener.accept().await) });
        let connector =
            Connector { clock: BucketClock::default(), retries: Retries::Few, authorities: Authorities::default() };
        for is_allowed in [false, true] {
            let client = connector.client(&ClientOptions::new().with_allow_http(is_allowed)).unwrap();
            assert_eq!(client.get(&url).send().await.unwrap_err().is_builder(), !is_allowed);
        }
    }
}
