//! Adapts the methods of services to requests and responses in JSON.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt as _, future::BoxFuture};

use super::{
    mapping::{JsonMessage, Value as _, as_utf8, read, read_request},
    messages,
    scan::Ignored,
};
use crate::{
    api::{
        messages::{Request, Response},
        range::{self, EncodedResponse, RangeWriter},
        request::writes::seems_decisive,
        rpc::{CallContext, TextRpc},
    },
    error::ApiError,
    service::{Caller, ResponseStream, Services, UnaryResponse, spawn_blocking},
};

/// Responses above this size, in bytes, are encoded on a thread for blocking work.
const INLINE_BYTES_MAX: usize = 256 * 1024;
/// Initial capacity for the text of a response, in bytes.
const SMALL_RESPONSE_BYTES: usize = 256;

/// The service method that implements an RPC. It returns [`UnaryResponse`] or a [`ResponseStream`].
pub(crate) trait Method<Req, Out>:
    for<'a> Fn(&'a Services, &'a Caller, Req) -> BoxFuture<'a, Result<Out, ApiError>> + Copy + Send + Sync + 'static
{
}

impl<Req, Out, F> Method<Req, Out> for F where
    F: for<'a> Fn(&'a Services, &'a Caller, Req) -> BoxFuture<'a, Result<Out, ApiError>> + Copy + Send + Sync + 'static
{
}

impl CallContext<'_, '_> {
    /// Reads the request. Stores the name of its first unknown field for a warning.
    fn read<M: Request + JsonMessage>(&mut self, text: &[u8]) -> Result<M, ApiError> {
        let (message, ignored): (M, _) = read_request(text, self.api.limits.items_max)?;
        if !ignored.is_empty() && (self.is_strict || !message.has_empty_operation()) {
            self.check_ignored(ignored, message.is_writing_txn())?;
        }
        message.check_typed_conditions()?;
        Ok(message)
    }

    /// Refuses unknown fields in strict mode, and ignored parts that could have restricted a write.
    #[cold]
    fn check_ignored(&mut self, ignored: Vec<Ignored>, is_writing_txn: bool) -> Result<(), ApiError> {
        for part in ignored {
            let problem = match part {
                Ignored::Field(name) if self.is_strict => format!("unknown field {name:?}"),
                Ignored::Field(name) => {
                    if !(self.can_write && seems_decisive(&name) || is_writing_txn && &*name != "comment") {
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

/// Returns a unary RPC.
pub(crate) fn unary<Req: Request + JsonMessage, Res: Response + JsonMessage>(
    method: impl Method<Req, UnaryResponse<Res>>,
) -> TextRpc {
    TextRpc::Unary(Arc::new(move |mut context, text| {
        Box::pin(async move {
            let request: Req = context.read(&text)?;
            let CallContext { api, caller, record, memory, .. } = context;
            api.limits.check_message(&text, &request)?;
            drop(text);
            record.request_parsed();
            request.describe(record);
            let response_bytes = request.response_memory(&api.services.kv);
            if response_bytes > 0 {
                memory.reserve(response_bytes).await?;
            }
            let UnaryResponse { response, stages, memory } = method(&api.services, caller, request).await?;
            record.request_executed();
            record.set_revision(response.header());
            let response = EncodedResponse::Complete(encode(response).await?);
            Ok(UnaryResponse { response, stages, memory })
        })
    }))
}

/// Encodes a response, on another thread if it is large.
async fn encode<Res: Response + JsonMessage>(response: Res) -> Result<Vec<u8>, ApiError> {
    let is_large = response.encoded_len() > INLINE_BYTES_MAX;
    let encode = move || {
        let mut text = Vec::with_capacity(SMALL_RESPONSE_BYTES);
        response.write(&mut text);
        text
    };
    if !is_large {
        return Ok(encode());
    }
    spawn_blocking(encode).await.map_err(|error| ApiError::Internal(error.to_string()))
}

/// Returns the RPC `Range`. A large response is sent while the range is read.
pub(crate) fn range() -> TextRpc {
    TextRpc::Unary(Arc::new(|mut context, text| {
        Box::pin(async move {
            let request = context.read(&text)?;
            let CallContext { api, caller, record, memory, .. } = context;
            api.limits.check_message(&text, &request)?;
            drop(text);
            record.request_parsed();
            record.range(&request);
            let response =
                range::read(&api.services.kv, caller, &request, Bytes::new(), RangeWriter::json, (record, memory))
                    .await?;
            Ok(response.into())
        })
    }))
}

/// Returns an RPC that responds to one request with a stream.
pub(crate) fn server_stream<Req: Request + JsonMessage, Res: Response + JsonMessage>(
    method: impl Method<Req, ResponseStream<Res>>,
) -> TextRpc {
    TextRpc::ServerStream(Arc::new(move |api, caller, text| {
        Box::pin(async move {
            let request = read(&as_utf8(text)?)?;
            let responses = method(&api.services, caller, request).await?;
            Ok(responses.map(|response| Ok(messages::result(&response?))).boxed())
        })
    }))
}
