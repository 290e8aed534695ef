//! Responses of the services.

use futures_util::stream::BoxStream;

use crate::{
    base::{error::ApiError, metrics::StageTimes},
    store::{apply::Reservation, mvcc::MvccError},
};

/// Responses of a streaming RPC. The stream ends after the first error.
pub(crate) type ResponseStream<T> = BoxStream<'static, Result<T, ApiError>>;

/// The response to a unary RPC. Responses to reads convert into it.
#[derive(Debug)]
pub(crate) struct UnaryResponse<T> {
    /// The message.
    pub(crate) response: T,
    /// Time that the write spent in each stage; `None` for a read.
    pub(crate) stages: Option<Box<StageTimes>>,
    /// Memory reserved for a large response. Keep it until the response is sent.
    pub(crate) memory: Option<Reservation>,
}

impl<T> UnaryResponse<T> {
    /// Replaces the message.
    pub(crate) fn map<U>(self, convert: impl FnOnce(T) -> U) -> UnaryResponse<U> {
        UnaryResponse { response: convert(self.response), stages: self.stages, memory: self.memory }
    }
}

impl<T> From<T> for UnaryResponse<T> {
    fn from(response: T) -> UnaryResponse<T> {
        UnaryResponse { response, stages: None, memory: None }
    }
}

/// Returns the client's error for a failed read. The read may fail before the response starts or in the middle of it.
pub(crate) fn read_error(error: MvccError) -> ApiError {
    match error {
        MvccError::Compacted { .. } => ApiError::Compacted,
        MvccError::Future { .. } => ApiError::FutureRevision,
        MvccError::Busy => ApiError::BackendBusy,
        MvccError::TooLargeToSort { .. } => ApiError::LimitExceeded(error.to_string()),
        MvccError::Closed => ApiError::Stopped,
        damage => {
            tracing::error!(%damage, "failed to read from the store");
            ApiError::DataLoss(damage.to_string())
        }
    }
}
