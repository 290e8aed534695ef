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

use super::connections::Connection;
use crate::{
    api::{
        codec::shared_text::{SharedLines, SharedText},
        telemetry::meter::Arrival,
    },
    base::sync::Mutex,
    store::limits::{Client, Hold},
};

/// The connection and the arrival of a request. The router passes them in its extensions.
#[derive(Clone, Debug)]
pub(crate) struct Exchange {
    pub(crate) connection: Arc<Connection>,
    pub(crate) arrival: Arrival,
    pub(crate) slot: RequestSlot,
}

/// The place of a request in the limit of all HTTP/2 connections.
#[derive(Clone, Debug)]
pub(crate) enum RequestSlot {
    /// The limit on connections bounds requests over HTTP/1.
    Unneeded,
    Held(Arc<Mutex<Option<Hold>>>),
    Refused,
}

impl RequestSlot {
    pub(crate) fn take(connection: &Connection) -> RequestSlot {
        let hold = connection.api().services.core.limits.requests.take(&Client::new("", Some(connection.peer())), 1);
        hold.map_or(RequestSlot::Refused, |hold| RequestSlot::Held(Arc::new(Mutex::new(Some(hold)))))
    }

    /// Gives the place back before the response ends.
    pub(crate) fn release(&self) {
        if let RequestSlot::Held(hold) = self {
            hold.lock().take();
        }
    }
}

/// Body of a response on its way to the client.
pub(crate) struct ResponseBody {
    content: Content,
    /// True if the sent bytes count in the metrics of the API.
    is_api: bool,
    /// Connection of the request. The connection does not count as idle while the body holds this reference.
    connection: Arc<Connection>,
    _slot: RequestSlot,
}

impl ResponseBody {
    /// `is_api` is true if the sent bytes count in the metrics of the API.
    pub(crate) fn new(
        body: Body,
        extensions: &mut Extensions,
        is_api: bool,
        (connection, slot): (Arc<Connection>, RequestSlot),
    ) -> ResponseBody {
        let lines = extensions.remove::<SharedLines>().and_then(|lines| lines.take());
        let content = lines.map_or(Content::Body(body), Content::Lines);
        ResponseBody { content, is_api, connection, _slot: slot }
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
