//! Adapts the methods of services to requests and responses in JSON.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt as _, future::BoxFuture};

use super::{
    mapping::{JsonMessage, Value as _, read, read_request},
    messages,
};
use crate::{
    api::{
        messages::{Request, Response},
        range::{self, EncodedResponse, RangeWriter},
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
    /// Reads the request. An unknown field is an error in strict mode. Otherwise its name is stored for a warning.
    fn read<M: Request + JsonMessage>(&mut self, text: &[u8]) -> Result<M, ApiError> {
        let (message, unknown_field) = read_request(text, self.api.limits.items_max)?;
        match unknown_field {
            Some(name) if self.is_strict => Err(ApiError::Malformed(format!("unknown field {name:?}"))),
            name => {
                *self.unknown_field = name;
                Ok(message)
            }
        }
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
            let responses = method(&api.services, caller, read(text)?).await?;
            Ok(responses.map(|response| Ok(messages::result(&response?))).boxed())
        })
    }))
}
