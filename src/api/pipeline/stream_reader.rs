//! Decodes the JSON requests of a stream, and reports their parts that have no effect.
//!
//! A stream has no header for each response, so a warning is a member beside `result`, which clients of etcd ignore.
//! Strict mode refuses such a request instead. A misspelled field is always refused.

use std::{mem::take, sync::Arc};

use axum::http::request::Parts;
use bytes::Buf as _;

use super::{lookalikes::ReadNames, stream::Decoded};
use crate::{
    api::{
        codec::{
            mapping::{JsonMessage, read_request},
            scan::Ignored,
            shared_text::SharedText,
            write,
        },
        connection::state::Api,
        request::{options, spelling::most_similar, writes},
    },
    base::{
        error::ApiError,
        proto::etcdserverpb::{LeaseKeepAliveRequest, WatchProgressRequest, WatchRequest, watch_request::RequestUnion},
        sync::Mutex,
    },
};

/// Maximum number of warnings that wait for a response.
const WARNINGS_MAX: usize = 8;
/// Largest response that carries a warning, in bytes. The response is copied for it.
const ANNOTATED_BYTES_MAX: usize = 64 * 1024;
const NO_CREATE_REQUEST: &str = r#"the request has no create_request: send {"create_request":{"key":"Zm9v"}}"#;

/// The decoder of one stream. Clones share their warnings.
#[derive(Clone, Debug)]
pub(crate) struct StreamReader {
    is_strict: bool,
    /// True after the first request that creates a watch.
    has_watch: bool,
    warnings: Arc<Mutex<Vec<String>>>,
}

/// A request of which a client can send many in one call.
pub(crate) trait StreamRequest: JsonMessage {
    fn read(reader: &mut StreamReader, text: &[u8]) -> Decoded<Self> {
        reader.read(text)
    }
}

impl StreamRequest for LeaseKeepAliveRequest {}

impl StreamRequest for WatchRequest {
    fn read(reader: &mut StreamReader, text: &[u8]) -> Decoded<WatchRequest> {
        let (request, ignored): (WatchRequest, _) = read_request(text, usize::MAX, || ApiError::TooManyOps)?;
        let Some(kind) = &request.request_union else {
            if !reader.has_watch {
                return Err(ApiError::Malformed(NO_CREATE_REQUEST.into()));
            }
            ignored.iter().try_for_each(|part| ReadNames::WATCH_REQUESTS.check(part))?;
            // Some clients send such messages as heartbeats, and would give up their watches after a refusal.
            reader.report(NO_CREATE_REQUEST.into())?;
            return Ok(WatchRequest { request_union: Some(RequestUnion::ProgressRequest(WatchProgressRequest {})) });
        };
        reader.report_ignored(ignored)?;
        reader.has_watch |= matches!(kind, RequestUnion::CreateRequest(_));
        Ok(request)
    }
}

impl StreamReader {
    /// Returns the decoder for a call. In strict mode, fails if the query has a parameter without an effect.
    pub(crate) fn new(api: &Api, head: &Parts) -> Result<StreamReader, ApiError> {
        let is_strict = api.access.strict_json || options::prefers_strict(&head.headers);
        let reader = StreamReader { is_strict, has_watch: false, warnings: Arc::default() };
        ReadNames::STREAM.check_query(head.uri.query())?;
        for name in writes::unsupported_parameters(head.uri.query()).take(WARNINGS_MAX) {
            reader.report(format!("unsupported parameter {name:?}: the URL takes only require_leader=true"))?;
        }
        Ok(reader)
    }

    pub(crate) fn read<M: JsonMessage>(&self, text: &[u8]) -> Decoded<M> {
        let (message, ignored) = read_request(text, usize::MAX, || ApiError::TooManyOps)?;
        self.report_ignored(ignored)?;
        Ok(message)
    }

    fn report_ignored(&self, ignored: Vec<Ignored>) -> Result<(), ApiError> {
        ignored.iter().try_for_each(|part| ReadNames::STREAM.check(part))?;
        ignored.into_iter().try_for_each(|part| match part {
            Ignored::Field(name) => self.report(format!("unknown field {name:?}{}", advice(&name))),
            Ignored::EnumName(name) => self.report(format!("unknown enum value {name:?}: see /openapi.json")),
            Ignored::Rest | Ignored::More => Ok(()),
        })
    }

    fn report(&self, problem: String) -> Result<(), ApiError> {
        if self.is_strict {
            return Err(ApiError::Malformed(problem));
        }
        let mut warnings = self.warnings.lock();
        if warnings.len() < WARNINGS_MAX && !warnings.contains(&problem) {
            warnings.push(problem);
        }
        Ok(())
    }

    /// Returns the first warning that no response has carried yet.
    pub(crate) fn first_warning(&self) -> Option<String> {
        self.warnings.lock().first().cloned()
    }

    /// Adds the waiting warnings to a response.
    pub(crate) fn annotate(&self, response: impl Into<SharedText>) -> SharedText {
        let (response, mut warnings) = (response.into(), self.warnings.lock());
        if warnings.is_empty() || response.remaining() > ANNOTATED_BYTES_MAX {
            return response;
        }
        let response = response.into_bytes();
        let (members, end) = response.split_at(response.trim_ascii_end().len().saturating_sub(1));
        let mut text = [members, br#","warning":"#].concat();
        write::string(&mut text, &take(&mut *warnings).join("; "));
        text.extend_from_slice(end);
        text.into()
    }
}

/// Returns advice for a field that people guess.
fn advice(field: &str) -> &'static str {
    match most_similar(["prefix", "with_prefix", "recursive", "require_leader"], field) {
        Some("require_leader") => ": add ?require_leader to the URL",
        Some(_) => ": set range_end, or watch /kv/FOLDER/?watch",
        None => "",
    }
}
