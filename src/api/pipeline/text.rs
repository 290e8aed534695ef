//! RPCs with requests and responses as JSON text, which the JSON gateway and WebSockets share.

use std::sync::Arc;

use axum::http::request::Parts;
use bytes::Bytes;
use futures_util::{FutureExt as _, StreamExt as _};

use super::{
    call::{Call, Step},
    lookalikes::ReadNames,
    messages::{Request, ServerStream, Unary},
    range::{self, EncodedResponse},
    stream_reader::StreamReader,
};
use crate::{
    api::{
        codec::{
            mapping::{JsonMessage, Value as _, read_request},
            range_writer::{INITIAL_TEXT_BYTES, RangeWriter},
            scan::Ignored,
            stream_messages,
        },
        connection::state::Api,
        listen::panics::spawn_blocking,
        request::{options, writes},
        telemetry::meter::Meter,
    },
    base::error::ApiError,
    service::{NameFilter, ResponseStream},
};

/// Responses above this size, in bytes, are encoded on a thread for blocking work.
const ENCODED_INLINE_BYTES_MAX: usize = 256 * 1024;

/// An RPC that the JSON gateway and WebSockets serve.
pub(crate) struct TextRpc {
    pub(crate) meter: Arc<Meter>,
    pub(crate) method: TextMethod,
    /// True if a call can change the store or the cluster.
    pub(crate) can_write: bool,
}

/// The implementation of an RPC.
#[derive(Clone, Copy)]
pub(crate) enum TextMethod {
    Unary { call: UnaryMethod, waits_for_clients: bool },
    ServerStream { call: StreamMethod, waits_for_clients: bool },
    Watch,
    KeepAlive,
}

/// Responds to one request with one response.
pub(crate) type UnaryMethod = for<'a> fn(&'a mut Call, &'a mut RequestReader, Bytes) -> Step<'a, EncodedResponse>;

/// Responds to one request with a stream. Each response is the text `{"result":…}`.
pub(crate) type StreamMethod = for<'a> fn(&'a Call, &'a StreamReader, Bytes) -> Step<'a, ResponseStream<Vec<u8>>>;

/// The rules for the parts of a request that have no effect.
#[derive(Debug, Default)]
pub(crate) struct RequestReader {
    /// True if unknown fields are refused.
    is_strict: bool,
    can_write: bool,
    /// Name of the first unknown field that was accepted, for a warning.
    pub(crate) unknown_field: Option<Box<str>>,
}

impl RequestReader {
    /// Returns the rules for a request. Fails if the headers or the query restrict a write, or the query has a field.
    pub(crate) fn new(api: &Api, can_write: bool, head: &Parts) -> Result<RequestReader, ApiError> {
        if can_write {
            writes::check_head(&head.headers, head.uri.query())?;
        } else {
            ReadNames::UNARY.check_query(head.uri.query())?;
        }
        let is_strict = api.access.strict_json || options::prefers_strict(&head.headers);
        Ok(RequestReader { is_strict, can_write, unknown_field: None })
    }

    fn read<M: Request + JsonMessage>(&mut self, api: &Api, text: Bytes) -> Result<M, ApiError> {
        let (message, ignored): (M, _) = read_request(&text, api.limits.items_max, M::too_many_items)?;
        if !ignored.is_empty() && (self.is_strict || !message.has_empty_operation()) {
            // A request without fields has none to misspell.
            if size_of::<M>() > 0 && (!self.can_write || (M::IS_TXN && !message.is_writing_txn())) {
                ignored.iter().try_for_each(|part| ReadNames::UNARY.check(part))?;
            }
            self.check_ignored(ignored, message.is_writing_txn())?;
        }
        message.check_typed_conditions()?;
        api.limits.check_message(&text, &message)?;
        Ok(message)
    }

    /// Refuses unknown fields in strict mode, and ignored parts that could have restricted a write.
    #[cold]
    fn check_ignored(&mut self, ignored: Vec<Ignored>, is_writing_txn: bool) -> Result<(), ApiError> {
        for part in ignored {
            let problem = match part {
                Ignored::Field(name) if self.is_strict => format!("unknown field {name:?}"),
                Ignored::Field(name) => {
                    if !(self.can_write && writes::seems_decisive(&name) || is_writing_txn && &*name != "comment") {
                        self.unknown_field.get_or_insert(name);
                        continue;
                    }
                    format!("unknown field {name:?}: the write would ignore it, so correct or remove it")
                }
                _ if !self.can_write => continue,
                Ignored::EnumName(name) => format!("unknown enum value {name:?}: see /openapi.json for the names"),
                Ignored::Rest => "malformed request: text follows the JSON object: send one object per call".into(),
                Ignored::More => "too many unknown fields: remove them".into(),
            };
            return Err(ApiError::Malformed(problem));
        }
        Ok(())
    }
}

impl TextMethod {
    pub(crate) fn unary<R: Unary<Response: JsonMessage> + JsonMessage>() -> TextMethod {
        let call: UnaryMethod = |call, reader, text| {
            Box::pin(async move {
                let request: R = reader.read(call.api(), text)?;
                Ok(EncodedResponse::Complete(encode(call.execute(request).await?).await?))
            })
        };
        TextMethod::Unary { call, waits_for_clients: R::WAITS_FOR_CLIENTS }
    }

    /// Returns the RPC `Range`, whose large responses are sent while the range is read.
    pub(crate) fn range() -> TextMethod {
        let call: UnaryMethod = |call, reader, text| {
            Box::pin(async move {
                let request = reader.read(call.api(), text)?;
                range::read(call, &request, NameFilter::default(), RangeWriter::json).await
            })
        };
        TextMethod::Unary { call, waits_for_clients: false }
    }

    pub(crate) fn server_stream<R: ServerStream<Response: JsonMessage> + JsonMessage>() -> TextMethod {
        let call: StreamMethod = |call, reader, text| {
            async move {
                let responses = reader.read::<R>(&text)?.open(&call.api().services, &call.caller).await?;
                Ok(responses.map(|response| Ok(stream_messages::result(&response?))).boxed())
            }
            .boxed()
        };
        TextMethod::ServerStream { call, waits_for_clients: R::WAITS_FOR_CLIENTS }
    }
}

/// Encodes a response, on another thread if it is large.
async fn encode(response: impl prost::Message + JsonMessage + 'static) -> Result<Vec<u8>, ApiError> {
    let is_large = response.encoded_len() > ENCODED_INLINE_BYTES_MAX;
    let encode = move || {
        let mut text = Vec::with_capacity(INITIAL_TEXT_BYTES);
        response.write(&mut text);
        text
    };
    if !is_large {
        return Ok(encode());
    }
    spawn_blocking(encode).await.map_err(|error| ApiError::Internal(error.to_string()))
}
