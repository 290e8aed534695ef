//! The receiving end of a connection with frames. Each frame passes the checks of a call over gRPC.

use std::{
    io,
    pin::pin,
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
    time::Duration,
};

use futures_util::{
    SinkExt as _, StreamExt as _,
    stream::{self, BoxStream, FuturesUnordered},
};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    sync::mpsc,
    time::{sleep, timeout},
};
use tokio_util::{codec::Framed, io::InspectReader};

use super::{
    frame::{
        Appended, CALLS_MAX, CONTROL_PREFACE, Content, EntrySample, Frame, FrameCodec, Hint, LOG_PREFACE, Preface,
    },
    protocol::check_envelope,
    routes::{ENTRIES_BYTES_MAX, Handlers, Identified},
};
use crate::base::proto::peerpb::{self as pb, control_request::Request, control_response::Response};

enum Next {
    Request(Frame),
    Response(Option<Frame>),
}

/// The call with entries.
struct Replication {
    call: u64,
    requests: mpsc::Sender<pb::AppendRequest>,
    responses: stream::Fuse<BoxStream<'static, Content>>,
}

impl Replication {
    /// Returns a call that has ended.
    fn none() -> Replication {
        Replication { call: 0, requests: mpsc::channel(1).0, responses: stream::empty().boxed().fuse() }
    }

    fn begin(handlers: &Handlers, call: u64, samples: Vec<EntrySample>) -> Replication {
        let (requests, mut queued) = mpsc::channel(1);
        let queued = stream::poll_fn(move |context| queued.poll_recv(context)).boxed();
        let (responses, end) = match handlers.service() {
            Ok(service) => (service.replicate(samples, queued), "the member is busy".to_owned()),
            Err(status) => (stream::empty().boxed(), status.message().to_owned()),
        };
        let responses = responses.map(|(response, hint)| {
            Content::Appended(Appended { response: Some(response), hint: hint.map(|positions| Hint { positions }) })
        });
        Replication { call, requests, responses: responses.chain(stream::iter([Content::Failed(end)])).boxed().fuse() }
    }
}

/// Serves a connection after its preface. `patience` limits a silence of the caller, and each call.
pub(super) async fn serve(
    socket: impl AsyncRead + AsyncWrite + Unpin,
    (handlers, identified): (&Handlers, &Identified),
    preface: Preface,
    patience: Duration,
) -> io::Result<()> {
    let (has_entries, has_large_frames) = (preface == LOG_PREFACE, preface != CONTROL_PREFACE);
    let (sender_id, is_active) = (AtomicU64::new(0), AtomicBool::new(true));
    let socket = InspectReader::new(socket, |bytes: &[u8]| {
        is_active.store(true, Ordering::Relaxed);
        if has_large_frames {
            handlers.record_transfer(sender_id.load(Ordering::Relaxed), bytes.len());
        }
    });
    let respond = pin!(async {
        let mut frames = Framed::new(socket, FrameCodec::default());
        let check = |envelope| check_envelope(envelope, &handlers.members).map_err(io::Error::other);
        let mut envelope =
            frames.next().await.transpose()?.and_then(|first| first.envelope).ok_or(io::ErrorKind::InvalidData)?;
        let mut sender = handlers.sender(check(envelope)?);
        identified.0.notify_one();
        frames.send(Frame::default()).await?;
        if has_large_frames {
            frames.codec_mut().0.set_max_frame_length(ENTRIES_BYTES_MAX);
        }
        let (mut calls, mut log) = (FuturesUnordered::new(), Replication::none());
        loop {
            sender_id.store(sender.id, Ordering::Relaxed);
            let is_full = log.requests.capacity() == 0 && !log.requests.is_closed() && !log.responses.is_done();
            let frame = tokio::select! {
                biased;
                response = calls.next(), if !calls.is_empty() => {
                    Next::Response(response.and_then(Result::ok).flatten())
                }
                content = log.responses.next(), if !log.responses.is_done() => {
                    Next::Response(content.map(|content| Frame::new(log.call, content)))
                }
                _ = log.requests.reserve(), if is_full => Next::Response(None),
                request = frames.next(), if !is_full => Next::Request(request.ok_or(io::ErrorKind::UnexpectedEof)??),
            };
            let response = match frame {
                Next::Response(response) => response,
                Next::Request(request) => {
                    envelope = request.envelope.unwrap_or(envelope);
                    let from = check(envelope)?;
                    if from != sender.id {
                        sender = handlers.sender(from);
                    }
                    let Frame { call, content, samples, .. } = sender.count(request);
                    match (content, has_entries) {
                        (None, _) => Some(Frame::default()),
                        // A later call has replaced this one.
                        (Some(Content::Append(_)), true) if call < log.call => Some(busy(call)),
                        (Some(Content::Append(request)), true) => {
                            if call > log.call {
                                log = Replication::begin(handlers, call, samples);
                            }
                            // Fails only after the call has ended.
                            drop(log.requests.try_send(request));
                            None
                        }
                        (Some(content), false) if calls.len() < CALLS_MAX => {
                            calls.push(timeout(patience, async move {
                                Some(Frame::new(call, execute(handlers, from, content).await?))
                            }));
                            None
                        }
                        _ => Some(busy(call)),
                    }
                }
            };
            if let Some(response) = response {
                frames.send(response).await?;
            }
        }
    });
    let silence = async {
        while is_active.swap(false, Ordering::Relaxed) {
            sleep(patience).await;
        }
    };
    tokio::select! {
        biased;
        result = respond => result,
        () = silence => Err(io::ErrorKind::TimedOut.into()),
    }
}

fn busy(call: u64) -> Frame {
    Frame::new(call, Content::Failed("the member is busy".into()))
}

/// Returns the response to a request, if it needs one.
async fn execute(handlers: &Handlers, from: u64, request: Content) -> Option<Content> {
    let service = match handlers.service() {
        Ok(service) => service,
        Err(status) => return Some(Content::Failed(status.message().into())),
    };
    let response = match request {
        Content::Term(_) => return Some(Content::Term(service.term())),
        Content::ReadIndex(term) => service.read_index(from, term).await,
        Content::Request(
            request @ pb::ControlRequest { request: Some(Request::Heartbeat(_) | Request::Forward(_)) },
        ) => Box::pin(service.control(request)).await,
        _ => return Some(Content::Failed("the member does not know this frame".into())),
    };
    // A follower finds an accepted batch in its own log.
    (!matches!(response.response, Some(Response::Done(_)))).then(|| Content::Response(Box::new(response)))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use std::sync::Arc;

    use tokio::io::duplex;

    use super::{
        super::{frame::FORWARD_PREFACE, protocol::Envelope},
        *,
    };
    use crate::{
        base::metrics::Metrics,
        store::members::{Member, Members},
    };

    fn members(cluster_id: u64, id: u64) -> Members {
        Members::new(cluster_id, id, Vec::from([1, 2].map(|id| Member { id, ..Member::default() })))
    }

    fn ping(cluster_id: u64, to: u64) -> Frame {
        Frame { envelope: Some(Envelope::new(&members(cluster_id, 2), to)), ..Frame::default() }
    }

    /// Returns the number of responses of member 1 of cluster 7, and the reason for which it closes the connection.
    async fn exchange(preface: Preface, requests: Vec<Frame>) -> (usize, String) {
        let (handlers, (caller, socket)) = (Handlers::new(Arc::new(members(7, 1)), &Metrics::new()), duplex(1 << 20));
        let mut caller = Framed::new(caller, FrameCodec::default());
        caller.send_all(&mut stream::iter(requests).map(Ok)).await.unwrap();
        let error =
            serve(socket, (&handlers, &Identified::default()), preface, Duration::from_secs(1)).await.unwrap_err();
        (caller.count().await, error.to_string())
    }

    #[tokio::test(start_paused = true)]
    async fn a_connection_ends_at_a_wrong_identity_a_large_frame_or_silence() {
        let large = Frame::new(1, Content::Failed("x".repeat(100_000)));
        for (requests, expected, reason) in [
            (vec![ping(7, 1), Frame::default()], 2, "timed out"),
            (vec![Frame::default()], 0, "invalid data"),
            (vec![ping(8, 1)], 0, "belongs to cluster 7"),
            (vec![ping(7, 1), ping(7, 3)], 1, "belongs to member 1"),
            (vec![ping(7, 1), large], 1, "too big"),
        ] {
            let (responses, error) = exchange(CONTROL_PREFACE, requests).await;
            assert!(responses == expected && error.contains(reason), "{reason}: {responses} responses, {error}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_connection_for_forwards_takes_large_frames() {
        let batch = pb::ForwardRequest { batch: vec![0; 100_000].into(), ..Default::default() };
        let large = Frame::new(1, Content::Request(pb::ControlRequest { request: Some(Request::Forward(batch)) }));
        assert_eq!(exchange(FORWARD_PREFACE, vec![ping(7, 1), large]).await, (2, "timed out".into()));
    }
}
