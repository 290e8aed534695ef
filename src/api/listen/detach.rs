//! Sends the body of a long-lived HTTP/1.1 response without hyper.
//!
//! hyper keeps its buffers for as long as a response lasts. With them, an idle watch takes 31 KiB of memory; without
//! them, 6 KiB. hyper therefore sends only the headers. A small task then takes the socket, writes the chunks
//! of the body, and closes the connection.

use std::{
    io::{self, IoSlice},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use axum::{body::Body, response::Response};
use bytes::{Buf as _, Bytes};
use futures_util::{TryStreamExt as _, stream};
use http_body_util::BodyExt as _;
use hyper::header::{CONNECTION, HeaderValue};
use prometheus::IntCounter;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, ReadBuf};
use tokio_util::task::TaskTracker;

use super::{control::ConnectionControl, panics::contain};
use crate::base::sync::Mutex;

/// Passes a body from a handler to the socket of its connection.
#[derive(Clone, Debug, Default)]
pub(crate) struct BodySlot(Arc<Mutex<Option<Body>>>);

impl BodySlot {
    /// Changes a response to an HTTP/1.1 request so that hyper sends only its headers. `sent` counts the bytes of the
    /// body.
    pub(crate) fn detach(&self, mut response: Response, sent: IntCounter) -> Response {
        response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        let slot = self.clone();
        // hyper polls the body after it has buffered the headers, and then flushes the socket.
        response.map(|body| {
            let body =
                Body::from_stream(body.into_data_stream().inspect_ok(move |data| sent.inc_by(data.len() as u64)));
            Body::from_stream(stream::once(async move {
                *slot.0.lock() = Some(body);
                std::future::pending::<io::Result<Bytes>>().await
            }))
        })
    }
}

/// A socket that moves to its own task at the first flush after its slot is filled. All later calls fail.
pub(crate) struct Detachable<S> {
    pub(crate) socket: Option<S>,
    pub(crate) slot: BodySlot,
    pub(crate) control: ConnectionControl,
    pub(crate) tasks: TaskTracker,
    pub(crate) panics: IntCounter,
}

impl<S: Unpin> Detachable<S> {
    fn socket(&mut self) -> io::Result<Pin<&mut S>> {
        self.socket.as_mut().map(Pin::new).ok_or_else(|| io::Error::other("the socket was detached"))
    }
}

impl<S> Drop for Detachable<S> {
    fn drop(&mut self) {
        // The body refers to the connection, which refers to the slot.
        self.slot.0.lock().take();
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Detachable<S> {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.socket()?.poll_read(context, into)
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin + Send + 'static> AsyncWrite for Detachable<S> {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.socket()?.poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.socket()?.poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.as_ref().is_some_and(S::is_write_vectored)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.socket()?.poll_flush(context))?;
        let body = self.slot.0.lock().take();
        if let Some(mut body) = body
            && let Some(mut socket) = self.socket.take()
        {
            let control = self.control.clone();
            self.tasks.spawn(contain(&self.panics, async move {
                tokio::select! {
                    result = send(&mut socket, &mut body) => if let Err(error) = result {
                        tracing::debug!(%error, "stream ended with an error");
                    },
                    () = control.closed() => {}
                }
            }));
        }
        Poll::Ready(self.socket().map(drop))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.socket()?.poll_shutdown(context)
    }
}

/// Writes a body in chunks, until it ends or the client disconnects.
async fn send(socket: &mut (impl AsyncRead + AsyncWrite + Unpin), body: &mut Body) -> io::Result<()> {
    let mut ignored = [0; 64];
    loop {
        let frame = tokio::select! {
            frame = body.frame() => frame,
            read = socket.read(&mut ignored) => if read? == 0 { return Ok(()) } else { continue },
        };
        let Some(frame) = frame else { break };
        // An empty chunk would end the body.
        if let Some(data) = frame.map_err(io::Error::other)?.into_data().ok().filter(|data| !data.is_empty()) {
            let size = Bytes::from(format!("{:X}\r\n", data.len()));
            socket.write_all_buf(&mut size.chain(data).chain(&b"\r\n"[..])).await?;
            socket.flush().await?;
        }
    }
    socket.write_all(b"0\r\n\r\n").await?;
    socket.shutdown().await
}
