//! A request with its connection, and the body of its response.

use std::{
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use axum::{body::Body, http::Extensions};
use bytes::Buf as _;
use futures_util::{StreamExt as _, stream::BoxStream};
use http_body::{Frame, SizeHint};
use tokio::sync::OwnedSemaphorePermit;

use super::connections::Connection;
use crate::api::{
    codec::shared_text::{SharedLines, SharedText},
    telemetry::meter::Arrival,
};

/// The connection and the arrival of a request. Every request has them in its extensions.
#[derive(Clone, Debug)]
pub(crate) struct Exchange {
    pub(crate) connection: Arc<Connection>,
    pub(crate) arrival: Arrival,
}

/// Body of a response on its way to the client.
pub(crate) struct ResponseBody {
    content: Content,
    /// True if the sent bytes count in the metrics of the API.
    is_api: bool,
    /// Connection of the request. The connection does not count as idle while the body holds this reference.
    connection: Arc<Connection>,
    /// Permit that counts towards the limit on open HTTP/2 requests.
    _permit: Option<OwnedSemaphorePermit>,
}

impl ResponseBody {
    /// `is_api` is true if the sent bytes count in the metrics of the API.
    pub(crate) fn new(
        body: Body,
        extensions: &mut Extensions,
        is_api: bool,
        (connection, permit): (Arc<Connection>, Option<OwnedSemaphorePermit>),
    ) -> ResponseBody {
        let lines = extensions.remove::<SharedLines>().and_then(|lines| lines.take());
        let content = lines.map_or(Content::Body(body), Content::Lines);
        ResponseBody { content, is_api, connection, _permit: permit }
    }
}

enum Content {
    Body(Body),
    Lines(BoxStream<'static, SharedText>),
}

impl http_body::Body for ResponseBody {
    type Data = SharedText;
    type Error = io::Error;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<io::Result<Frame<SharedText>>>> {
        let frame = match &mut self.content {
            Content::Body(body) => ready!(Pin::new(body).poll_frame(context))
                .map(|frame| frame.map(|frame| frame.map_data(SharedText::from)).map_err(io::Error::other)),
            Content::Lines(lines) => ready!(lines.poll_next_unpin(context)).map(|line| Ok(Frame::data(line))),
        };
        if let (Some(Ok(frame)), true) = (&frame, self.is_api) {
            let sent_bytes = &self.connection.api().metrics.client_sent_bytes;
            sent_bytes.inc_by(frame.data_ref().map_or(0, |data| data.remaining() as u64));
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        matches!(&self.content, Content::Body(body) if body.is_end_stream())
    }

    fn size_hint(&self) -> SizeHint {
        match &self.content {
            Content::Body(body) => body.size_hint(),
            Content::Lines(_) => SizeHint::default(),
        }
    }
}
