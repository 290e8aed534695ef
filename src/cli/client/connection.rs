//! Requests to members. Each request has its own connection, so a lost connection affects only one request. Only the
//! reads of `many.rs` use a connection again.
//!
//! The client uses hyper directly. reqwest costs more for each request, and its URLs resolve `..` in a path.

use std::{
    error::Error,
    io,
    path::PathBuf,
    sync::atomic::{AtomicUsize, Ordering},
    time::Duration,
};

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::{
    Method, Request, Response, StatusCode,
    body::Incoming,
    client::conn::http1,
    header::{AUTHORIZATION, CONTENT_TYPE, HOST},
    http::response::Parts,
};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use percent_encoding::{NON_ALPHANUMERIC, percent_encode};
use serde::{Deserialize, de::DeserializeOwned};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
    time,
};

use super::{
    advice::Adviser,
    certificates::Certificates,
    endpoint::MemberUrl,
    error::{ClientError, StatusBody},
    flags::ClientFlags,
    messages::{decode, encode},
};
use crate::{
    api::{HINT_BRIEF, HINT_HEADER, JsonMessage, JsonObject, JsonValue},
    base::{
        input::text::read_token,
        proto::etcdserverpb::{AuthenticateRequest, AuthenticateResponse, RangeRequest, RangeResponse},
    },
    net::dial::connect_tcp,
};

/// Maximum size of a response that is read into memory, in bytes.
pub(super) const BUFFERED_RESPONSE_BYTES_MAX: usize = 1 << 30;
/// Part of a page that an error shows, in bytes.
const SHOWN_PAGE_BYTES_MAX: usize = 1_000;
/// Maximum time to wait for a member before the request is sent to the next one.
pub(super) const FAILOVER_MAX: Duration = Duration::from_secs(5);

/// Further headers of a request.
pub(super) type Headers<'a> = &'a [(&'static str, &'a str)];

/// The end of a connection that sends requests.
pub(super) type Sender = http1::SendRequest<Full<Bytes>>;

/// A connection that waits for its next request.
#[derive(Debug)]
pub(super) struct IdleConnection {
    pub(super) member: usize,
    pub(super) sender: Sender,
}

/// Client of one or more members of a cluster.
#[derive(Debug)]
pub(in crate::cli) struct Client {
    urls: Vec<MemberUrl>,
    /// Index of the member that gets the next request.
    current: AtomicUsize,
    certificates: Option<Certificates>,
    login: Option<AuthenticateRequest>,
    token: Mutex<Option<String>>,
    token_file: Option<PathBuf>,
    timeout: Duration,
    /// True if [`Client::range`] reads without a quorum.
    has_stale_reads: bool,
    /// True if the watches of this client only read the history.
    is_brief: bool,
    pub(super) idle: Mutex<Vec<IdleConnection>>,
    pub(in crate::cli) adviser: Adviser,
}

impl Client {
    /// Creates a client. Logs in if the flags name a user.
    pub(in crate::cli) async fn new(flags: &ClientFlags) -> Result<Client, ClientError> {
        let client = Client::logged_out(flags)?;
        client.authenticate().await?;
        Ok(client)
    }

    /// Creates a client that has not logged in yet.
    pub(in crate::cli) fn logged_out(flags: &ClientFlags) -> Result<Client, ClientError> {
        Ok(Client {
            urls: flags.urls()?,
            current: AtomicUsize::new(0),
            certificates: flags.tls()?,
            login: flags.login()?,
            token: Mutex::new(None),
            token_file: flags.token_file(),
            timeout: flags.command_timeout,
            has_stale_reads: false,
            is_brief: false,
            idle: Mutex::default(),
            adviser: flags.adviser(),
        })
    }

    /// Selects if [`Client::range`] reads from one member without a quorum.
    pub(in crate::cli) fn with_stale_reads(self, has_stale_reads: bool) -> Client {
        Client { has_stale_reads, ..self }
    }

    /// Announces that the watches only read the history. They then work while other watches have used up their limit.
    pub(in crate::cli) fn with_brief_watches(self) -> Client {
        Client { is_brief: true, ..self }
    }

    /// Replaces the value of `--command-timeout`.
    pub(in crate::cli) fn with_timeout(self, timeout: Duration) -> Client {
        Client { timeout, ..self }
    }

    pub(in crate::cli) fn has_stale_reads(&self) -> bool {
        self.has_stale_reads
    }

    /// Reads keys. The client sets the field `serializable`, which must be false in `request`.
    pub(in crate::cli) async fn range(&self, request: &RangeRequest) -> Result<RangeResponse, ClientError> {
        decode(&self.read_body(self.open_range(request, &[]).await?).await?)
    }

    /// Like [`Client::range`], but returns the response as soon as it begins.
    pub(super) async fn open_range(
        &self,
        request: &RangeRequest,
        headers: Headers<'_>,
    ) -> Result<Response<Incoming>, ClientError> {
        let mut body = Vec::new();
        let mut object = JsonObject::begin(&mut body);
        request.write_fields(&mut object);
        JsonValue::write(&self.has_stale_reads, object.name("serializable"));
        object.end();
        let body = Bytes::from(body);
        self.try_members(|| self.request(Method::POST, "/v3/kv/range", body.clone(), headers)).await
    }

    /// Sends a request that can be repeated, and decodes its response. If a member fails, sends the request to the next
    /// one.
    pub(in crate::cli) async fn call<M: JsonMessage>(
        &self,
        path: &str,
        request: &impl JsonMessage,
    ) -> Result<M, ClientError> {
        decode(&self.read_body(self.open(path, encode(request)).await?).await?)
    }

    /// Sends a request that may change the store, and decodes its response. Does not repeat the request after a lost
    /// connection, because the member may already have executed it.
    pub(in crate::cli) async fn call_once<M: JsonMessage>(
        &self,
        path: &str,
        request: &impl JsonMessage,
    ) -> Result<M, ClientError> {
        decode(&self.read_body(self.post(path, encode(request)).await?).await?)
    }

    /// Like [`Client::call_once`], for a request whose response is not needed.
    pub(in crate::cli) async fn change(&self, path: &str, request: &impl JsonMessage) -> Result<(), ClientError> {
        #[derive(Deserialize)]
        struct Empty {}
        let Empty {} = serde_json::from_slice(&self.read_body(self.post(path, encode(request)).await?).await?)?;
        Ok(())
    }

    /// Sends a request that can be repeated, and returns its response as soon as it begins. If a member fails, sends
    /// the request to the next one.
    pub(super) async fn open(&self, path: &str, body: Bytes) -> Result<Response<Incoming>, ClientError> {
        self.try_members(|| self.post(path, body.clone())).await
    }

    /// Sends a request. If the member fails or does not respond, sends the request to the next one. It must be safe to
    /// repeat the request.
    pub(super) async fn try_members<T, Answer>(&self, request: impl Fn() -> Answer) -> Result<T, ClientError>
    where
        Answer: Future<Output = Result<T, ClientError>>,
    {
        for _ in 1..self.urls.len() {
            let member = self.member();
            let limit = self.failover_time();
            let answer = time::timeout(limit, request()).await;
            match answer.unwrap_or_else(|_| Err(self.timed_out(limit))) {
                Err(error) if error.is_transient() => self.leave_member(member),
                answer => return answer,
            }
        }
        request().await
    }

    /// Sends a POST request with a JSON body. Returns the response with its body as a stream.
    ///
    /// # Errors
    /// The request failed, or the member refused it. The error for a refusal contains the member's message.
    pub(in crate::cli) async fn post(&self, path: &str, body: Bytes) -> Result<Response<Incoming>, ClientError> {
        self.request(Method::POST, path, body, &[]).await
    }

    /// Like [`Client::open`], for a GET request.
    pub(in crate::cli) async fn open_get(&self, path: &str) -> Result<Response<Incoming>, ClientError> {
        self.try_members(|| self.request(Method::GET, path, Bytes::new(), &[])).await
    }

    /// Like [`Client::call`], for a GET request.
    pub(in crate::cli) async fn get_json<T: DeserializeOwned>(&self, path: &str) -> Result<T, ClientError> {
        Ok(serde_json::from_slice(&self.read_body(self.open_get(path).await?).await?)?)
    }

    /// Like [`Client::call_once`], for a request without a body to a path outside etcd's API.
    pub(in crate::cli) async fn post_json<T: DeserializeOwned>(&self, path: &str) -> Result<T, ClientError> {
        self.send_json(Method::POST, path, Bytes::new()).await
    }

    /// Like [`Client::post_json`], for a request with any method and a body.
    pub(in crate::cli) async fn send_json<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        body: Bytes,
    ) -> Result<T, ClientError> {
        Ok(serde_json::from_slice(&self.read_body(self.request(method, path, body, &[]).await?).await?)?)
    }

    async fn request(
        &self,
        method: Method,
        path: &str,
        body: Bytes,
        headers: Headers<'_>,
    ) -> Result<Response<Incoming>, ClientError> {
        match self.request_once(method.clone(), path, body.clone(), headers).await {
            // Tokens expire, and become invalid when users or roles change.
            Err(error) if self.can_log_in() && error.needs_login() => {
                self.authenticate().await?;
                self.request_once(method, path, body, headers).await
            }
            answer => answer,
        }
    }

    async fn request_once(
        &self,
        method: Method,
        path: &str,
        body: Bytes,
        headers: Headers<'_>,
    ) -> Result<Response<Incoming>, ClientError> {
        let response = self.send(method, path, body, headers).await?;
        if response.status().is_success() {
            return Ok(response);
        }
        let status = response.status();
        Err(refusal(status, &self.read_body(response).await?))
    }

    /// Sends a GET request. Returns the status and the whole body, even if the status is an error.
    pub(in crate::cli) async fn get(&self, path: &str) -> Result<(StatusCode, Bytes), ClientError> {
        let response = self.send(Method::GET, path, Bytes::new(), &[]).await?;
        Ok((response.status(), self.read_body(response).await?))
    }

    /// Returns the index of the member that gets the next request.
    pub(in crate::cli) fn member(&self) -> usize {
        self.current.load(Ordering::Relaxed)
    }

    /// Returns the number of members.
    pub(super) fn members(&self) -> usize {
        self.urls.len()
    }

    /// Sends further requests to a member.
    pub(super) fn select_member(&self, member: usize) {
        self.current.store(member, Ordering::Relaxed);
    }

    /// Sends further requests to the next member, unless another request has already switched to it.
    pub(in crate::cli) fn leave_member(&self, member: usize) {
        let next = (member + 1) % self.urls.len();
        // Fails if another request has changed the member.
        let _ = self.current.compare_exchange(member, next, Ordering::Relaxed, Ordering::Relaxed);
    }

    /// Sends a request to the first member that accepts a connection.
    pub(super) async fn send(
        &self,
        method: Method,
        path: &str,
        body: Bytes,
        headers: Headers<'_>,
    ) -> Result<Response<Incoming>, ClientError> {
        let mut tried = 1;
        loop {
            let member = self.member();
            match self.connect(member).await {
                Err(_) if tried < self.urls.len() => self.leave_member(member),
                connected => return self.send_over(member, connected?, method, path, body, headers).await,
            }
            tried += 1;
        }
    }

    /// Sends a request over a new connection to a member.
    pub(super) async fn send_over(
        &self,
        member: usize,
        stream: TcpStream,
        method: Method,
        path: &str,
        body: Bytes,
        headers: Headers<'_>,
    ) -> Result<Response<Incoming>, ClientError> {
        let request = self.http_request(member, method, path, body, headers)?;
        let exchange =
            async { Ok::<_, ClientError>(self.handshake(member, stream).await?.send_request(request).await?) };
        let response = time::timeout(self.timeout, exchange).await.map_err(|_| self.timed_out(self.timeout))?;
        response.map_err(|error| {
            let tls = self.certificates.as_ref().map(Certificates::current);
            error.explained(&self.urls[member].authority, tls.as_ref())
        })
    }

    /// Returns a request to a member, with the credentials of the client.
    pub(super) fn http_request(
        &self,
        member: usize,
        method: Method,
        path: &str,
        body: Bytes,
        headers: Headers<'_>,
    ) -> Result<Request<Full<Bytes>>, ClientError> {
        let MemberUrl { host, base, .. } = &self.urls[member];
        let mut request = Request::builder().method(method).uri(format!("{base}{path}")).header(HOST, host);
        request = request.header(CONTENT_TYPE, "application/json");
        for (name, value) in headers.iter().chain(self.is_brief.then_some(&(HINT_HEADER, HINT_BRIEF))) {
            request = request.header(*name, *value);
        }
        if let Some(token) = self.token()? {
            let scheme = if self.token_file.is_some() { "Bearer " } else { "" };
            request = request.header(AUTHORIZATION, format!("{scheme}{token}"));
        }
        request.body(Full::new(body)).map_err(|error| ClientError::Flags(error.to_string()))
    }

    /// Starts HTTP on a new connection to a member, over TLS if the client uses it.
    pub(super) async fn handshake(&self, member: usize, stream: TcpStream) -> Result<Sender, ClientError> {
        let Some(tls) = self.certificates.as_ref().map(Certificates::current) else { return start_http(stream).await };
        let authority = &self.urls[member].authority;
        let host = authority.rsplit_once(':').map_or("", |(host, _)| host);
        start_http(tls.connect(host, stream).await.map_err(unreachable(authority))?).await
    }

    /// Returns the token of the last login, or the current one in the file.
    pub(super) fn token(&self) -> Result<Option<String>, ClientError> {
        let Some(path) = &self.token_file else { return Ok(self.token.lock().clone()) };
        let mut last = self.token.lock();
        match read_token(path) {
            Ok(token) => Ok(Some(last.insert(token).clone())),
            Err(error) if last.is_some() => Err(ClientError::Credentials(format!("--token-file {error}"))),
            Err(error) => Err(ClientError::Flags(format!("--token-file {error}"))),
        }
    }

    pub(super) fn can_log_in(&self) -> bool {
        self.login.is_some()
    }

    /// Returns true if the client can get a new token.
    pub(super) fn has_credentials(&self) -> bool {
        self.can_log_in() || self.token_file.is_some()
    }

    pub(super) async fn connect(&self, member: usize) -> Result<TcpStream, ClientError> {
        let authority = &self.urls[member].authority;
        let has_others = self.urls.len() > 1;
        let limit = if has_others { self.failover_time() } else { self.timeout };
        let connected = time::timeout(limit, connect_tcp(authority)).await;
        connected.map_err(|_| self.timed_out_at(member, limit))?.map_err(unreachable(authority))
    }

    /// Returns the next chunk of a body, or `None` at its end.
    pub(in crate::cli) async fn next_chunk(&self, body: &mut Incoming) -> Result<Option<Bytes>, ClientError> {
        time::timeout(self.timeout, next_data(body)).await.map_err(|_| self.timed_out(self.timeout))?
    }

    /// Logs in, if the flags name a user.
    pub(in crate::cli) async fn authenticate(&self) -> Result<(), ClientError> {
        let Some(login) = &self.login else { return Ok(()) };
        *self.token.lock() = None;
        let response =
            self.try_members(|| self.request_once(Method::POST, "/v3/auth/authenticate", encode(login), &[])).await?;
        let AuthenticateResponse { token, .. } = decode(&self.read_body(response).await?)?;
        *self.token.lock() = Some(token);
        Ok(())
    }

    pub(super) async fn read_body(&self, response: Response<Incoming>) -> Result<Bytes, ClientError> {
        Ok(self.read_whole(response).await?.1)
    }

    /// Returns the head and the body of a response.
    pub(super) async fn read_whole(&self, response: Response<Incoming>) -> Result<(Parts, Bytes), ClientError> {
        let (head, body) = response.into_parts();
        let body = Limited::new(body, BUFFERED_RESPONSE_BYTES_MAX).collect();
        let body = time::timeout(self.timeout, body).await.map_err(|_| self.timed_out(self.timeout))?;
        let failed = |error: Box<dyn Error + Send + Sync>| match error.downcast::<hyper::Error>() {
            Ok(error) => ClientError::Http(*error),
            Err(too_large) => ClientError::InvalidResponse(too_large.to_string()),
        };
        Ok((head, body.map_err(failed)?.to_bytes()))
    }

    /// Returns the value of `--command-timeout`.
    pub(in crate::cli) fn timeout(&self) -> Duration {
        self.timeout
    }

    /// Returns the time after which a silent member is left for the next one.
    pub(in crate::cli) fn failover_time(&self) -> Duration {
        self.timeout.min(FAILOVER_MAX)
    }

    /// Returns the error for a member that did not respond in time.
    pub(in crate::cli) fn timed_out(&self, timeout: Duration) -> ClientError {
        self.timed_out_at(self.member(), timeout)
    }

    fn timed_out_at(&self, member: usize, timeout: Duration) -> ClientError {
        let authority = self.urls[member].authority.clone();
        if timeout == self.timeout {
            ClientError::TimedOut { authority, timeout }
        } else {
            ClientError::Unreachable { authority, source: io::ErrorKind::TimedOut.into() }
        }
    }
}

/// Returns the next data of a body, or `None` at its end. Trailers are ignored.
pub(super) async fn next_data(body: &mut Incoming) -> Result<Option<Bytes>, ClientError> {
    loop {
        match body.frame().await.transpose()?.map(hyper::body::Frame::into_data) {
            None => return Ok(None),
            Some(Ok(data)) => return Ok(Some(data)),
            Some(Err(_)) => {}
        }
    }
}

fn unreachable(authority: &str) -> impl Fn(io::Error) -> ClientError {
    move |source| ClientError::Unreachable { authority: authority.to_owned(), source }
}

async fn start_http(stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static) -> Result<Sender, ClientError> {
    let (sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    // The task ends when the sender is dropped, and the response is read or dropped. Its errors appear in the response.
    tokio::spawn(connection.with_upgrades());
    Ok(sender)
}

/// Converts an unsuccessful response to an error.
pub(in crate::cli) fn refusal(status: StatusCode, body: &[u8]) -> ClientError {
    // A call with a stream of responses nests its status.
    let status_body = serde_json::from_slice::<serde_json::Value>(body).ok().and_then(|json| {
        StatusBody::deserialize(json.get("error").filter(|nested| nested.is_object()).unwrap_or(&json)).ok()
    });
    // Every field has a default, so any object passes for a status.
    let message = match status_body.filter(|status| !status.message.is_empty()) {
        Some(status) => status.into_text(),
        None => problem_detail(body).unwrap_or_else(|| {
            String::from_utf8_lossy(&body[..body.len().min(SHOWN_PAGE_BYTES_MAX)]).trim().to_owned()
        }),
    };
    ClientError::Refused { status: status.as_u16(), message }
}

/// Returns the text of an error in the format of `/kv`.
fn problem_detail(body: &[u8]) -> Option<String> {
    Some(serde_json::from_slice::<serde_json::Value>(body).ok()?.get("detail")?.as_str()?.to_owned())
}

/// Percent-encodes the value of a query parameter.
pub(in crate::cli) fn query_value(value: &[u8]) -> String {
    percent_encode(value, NON_ALPHANUMERIC).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_has_the_message_of_a_call_or_of_a_stream() {
        for body in [r#"{"code":14,"message":"no leader"}"#, r#"{"error":{"code":14,"message":"no leader"}}"#] {
            let error = refusal(StatusCode::SERVICE_UNAVAILABLE, body.as_bytes());
            assert_eq!(error.to_string(), "the member responded with status 503: no leader");
        }
    }
}
