//! One connection to etcd, and the login on it.

use std::{io, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::{
    FutureExt as _, StreamExt as _, TryStreamExt as _,
    future::{BoxFuture, ready},
    stream,
    stream::BoxStream,
};
use hyper::{Response, http::uri::PathAndQuery};
use hyper_util::rt::TokioIo;
use prost::Message;
use tokio::{
    sync::oneshot,
    time::{Instant, sleep_until, timeout},
};
use tokio_util::io::InspectReader;
use tonic::{
    Request,
    body::Body,
    client::Grpc,
    metadata::AsciiMetadataValue,
    transport::{Channel, Endpoint},
};
use tonic_prost::ProstCodec;
use tower::{service_fn, util::MapResponse};

use super::{SourceError, fragments::in_fragments};
use crate::{
    base::{config::FollowConfig, error::ApiError, memory::IMPORT_BYTES_MAX, proto::etcdserverpb as pb, sync::Mutex},
    net::{Dial, grpc_codec::BytesCodec, without_status_details},
};

/// Time limit for the connection, and for the first login.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of logins for one call. A change of users invalidates signed tokens.
const LOGINS_MAX: usize = 3;
pub(super) const AUTHENTICATE: &str = "/etcdserverpb.Auth/Authenticate";
pub(super) const WATCH: &str = "/etcdserverpb.Watch/Watch";

type Client = Grpc<MapResponse<Channel, fn(Response<Body>) -> Response<Body>>>;
type Token = Option<AsciiMetadataValue>;

/// The settings for connections to etcd.
#[derive(Clone)]
pub(crate) struct Source {
    dial: Dial,
    login: Option<pb::AuthenticateRequest>,
}

/// A connection to one member of etcd. Clones share it. Calls have no time limit.
#[derive(Clone)]
pub(crate) struct Session(Arc<Connection>);

struct Connection {
    url: String,
    channel: Channel,
    /// Time at which the last bytes arrived.
    heard_at: Arc<Mutex<Instant>>,
    login: Option<pb::AuthenticateRequest>,
    token: Mutex<Token>,
    /// Held during a login, so that concurrent calls share it.
    logging_in: tokio::sync::Mutex<()>,
}

impl Source {
    pub(crate) fn new(config: &FollowConfig, dial: Dial) -> Source {
        Source { dial, login: config.login.clone().map(|(name, password)| pb::AuthenticateRequest { name, password }) }
    }

    pub(crate) fn without_login(&self) -> Source {
        Source { login: None, ..self.clone() }
    }

    /// Connects to a member, and logs in if etcd has authentication.
    pub(crate) async fn connect(&self, url: &str) -> Result<Session, SourceError> {
        let not_sent = |error: &dyn std::error::Error| SourceError::NotSent(error.to_string());
        let socket = timeout(CONNECT_TIMEOUT, (self.dial)(url.into())).await.map_err(|_| no_response())?;
        let heard_at = Arc::new(Mutex::new(Instant::now()));
        let hear = {
            let heard_at = Arc::clone(&heard_at);
            move |_: &[u8]| *heard_at.lock() = Instant::now()
        };
        let mut socket = Some(InspectReader::new(socket.map_err(|error| not_sent(&error))?, hear));
        let connector = service_fn(move |_| {
            ready(socket.take().map(TokioIo::new).ok_or_else(|| io::Error::other("the connection was closed")))
        });
        // The connector has done the TLS handshake, so tonic must not see the scheme https.
        let authority = url.split_once("://").map_or(url, |(_, authority)| authority);
        let endpoint = Endpoint::from_shared(format!("http://{authority}")).map_err(|error| not_sent(&error))?;
        let channel = endpoint.connect_with_connector_lazy(connector);
        let session = Session(Arc::new(Connection {
            url: url.into(),
            channel,
            heard_at,
            login: self.login.clone(),
            token: Mutex::default(),
            logging_in: tokio::sync::Mutex::default(),
        }));
        timeout(CONNECT_TIMEOUT, session.log_in(&None)).await.map_err(|_| no_response())??;
        Ok(session)
    }
}

fn no_response() -> SourceError {
    SourceError::NotSent(format!("no response within {} s", CONNECT_TIMEOUT.as_secs()))
}

impl Session {
    pub(crate) fn url(&self) -> &str {
        &self.0.url
    }

    /// Returns true if both use the same connection.
    pub(crate) fn is(&self, other: &Session) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    /// Waits until the last bytes are older than `time`.
    pub(crate) async fn silent_for(&self, time: Duration) {
        let end = || *self.0.heard_at.lock() + time;
        while Instant::now() < end() {
            sleep_until(end()).await;
        }
    }

    /// Calls a unary RPC, such as `/etcdserverpb.KV/Put`.
    pub(crate) async fn call<R: Message + Default + 'static>(
        &self,
        path: &'static str,
        request: impl Message,
    ) -> Result<R, SourceError> {
        Ok(BytesCodec::read(self.call_encoded(path, request.encode_to_vec().into()).await?)?)
    }

    fn call_encoded(&self, path: &'static str, request: Bytes) -> BoxFuture<'_, Result<Bytes, SourceError>> {
        Box::pin(self.with_login(move |token| self.unary_encoded(path, request.clone(), token)))
    }

    /// Sends requests on a stream, and returns the responses. The first one has already arrived. With `stays_open`, the
    /// stream of requests ends only when the responses are dropped.
    pub(crate) async fn open<R: Message + Default + 'static>(
        &self,
        path: &'static str,
        requests: Vec<impl Message + Clone + 'static>,
        stays_open: bool,
    ) -> Result<BoxStream<'static, Result<R, SourceError>>, SourceError> {
        let open = |token| {
            // hyper keeps a stream, and its connection, for as long as the requests have not ended.
            let (guard, dropped) = oneshot::channel::<()>();
            let guard = stays_open.then_some(guard);
            let mut requests =
                stream::iter(requests.clone()).chain(dropped.into_stream().filter_map(|_| ready(None))).boxed();
            // Without this wrapper, the compiler cannot prove that the future is `Send`.
            let requests = stream::poll_fn(move |context| requests.poll_next_unpin(context));
            async move {
                let (path, codec) = (PathAndQuery::from_static(path), ProstCodec::default());
                let opened = self.client(&path).await?.streaming(with_metadata(requests, token), path, codec).await;
                let mut responses = opened?.into_inner();
                let first: Option<R> = responses.message().await?;
                let responses = responses.err_into().inspect(move |_| _ = guard.is_some());
                Ok(stream::iter(first.map(Ok)).chain(responses).boxed())
            }
        };
        self.with_login(open).await
    }

    pub(super) async fn unary<R: Message + Default + 'static>(
        &self,
        path: &'static str,
        request: impl Message,
        token: Token,
    ) -> Result<R, SourceError> {
        Ok(BytesCodec::read(self.unary_encoded(path, request.encode_to_vec().into(), token).await?)?)
    }

    async fn unary_encoded(&self, path: &'static str, request: Bytes, token: Token) -> Result<Bytes, SourceError> {
        let path = PathAndQuery::from_static(path);
        Ok(self.client(&path).await?.unary(with_metadata(request, token), path, BytesCodec).await?.into_inner())
    }

    async fn client(&self, path: &PathAndQuery) -> Result<Client, SourceError> {
        let adapt = if path == WATCH { in_fragments } else { without_status_details };
        let mut client =
            Grpc::new(MapResponse::new(self.0.channel.clone(), adapt)).max_decoding_message_size(IMPORT_BYTES_MAX);
        client.ready().await.map_err(|error| SourceError::NotSent(error.to_string()))?;
        Ok(client)
    }

    /// Makes a call, and repeats it after a new login if etcd has refused the token.
    async fn with_login<T, F>(&self, call: impl Fn(Token) -> F) -> Result<T, SourceError>
    where
        F: Future<Output = Result<T, SourceError>>,
    {
        let mut logins = 0;
        loop {
            let token = self.0.token.lock().clone();
            let outcome = call(token.clone()).await;
            let needs_login = match &outcome {
                Err(SourceError::Refused(error)) => match error {
                    ApiError::InvalidAuthToken | ApiError::AuthOldRevision | ApiError::CredentialsMissing => true,
                    // Without a token, etcd takes the name in the certificate.
                    ApiError::PermissionDenied => token.is_none(),
                    _ => false,
                },
                _ => false,
            };
            if !needs_login || self.0.login.is_none() || logins == LOGINS_MAX {
                return outcome;
            }
            logins += 1;
            self.log_in(&token).await?;
        }
    }

    /// Replaces a token, unless another call has done so.
    async fn log_in(&self, refused: &Token) -> Result<(), SourceError> {
        let Some(login) = &self.0.login else { return Ok(()) };
        let _guard = self.0.logging_in.lock().await;
        if *self.0.token.lock() != *refused {
            return Ok(());
        }
        let token = match self.unary::<pb::AuthenticateResponse>(AUTHENTICATE, login.clone(), None).await {
            Ok(response) => response.token.parse().ok(),
            Err(SourceError::Refused(ApiError::AuthNotEnabled)) => None,
            Err(SourceError::Refused(ApiError::AuthFailed)) => {
                return Err(SourceError::LoginRefused(login.name.clone()));
            }
            Err(error) => return Err(SourceError::NotSent(format!("cannot log in as {}: {error}", login.name))),
        };
        *self.0.token.lock() = token;
        Ok(())
    }
}

fn with_metadata<T>(message: T, token: Token) -> Request<T> {
    let mut request = Request::new(message);
    // A member without a leader then refuses at once, so that another one can be tried.
    request.metadata_mut().insert("hasleader", AsciiMetadataValue::from_static("true"));
    if let Some(mut token) = token {
        token.set_sensitive(true);
        request.metadata_mut().insert("token", token);
    }
    request
}

impl std::fmt::Debug for Source {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Source").finish_non_exhaustive()
    }
}

impl std::fmt::Debug for Session {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Session").field(&self.0.url).finish()
    }
}
