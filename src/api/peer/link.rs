//! The calling end of a connection with frames.

use std::{
    collections::BTreeMap,
    io, mem,
    sync::{
        Arc,
        atomic::{AtomicU32, AtomicU64, Ordering},
    },
    task::Poll,
    time::Duration,
};

use futures_util::{
    SinkExt as _, StreamExt as _,
    stream::{self, BoxStream},
};
use tokio::{
    sync::mpsc,
    time::{sleep, timeout},
};
use tokio_util::{
    codec::Framed,
    sync::{CancellationToken, DropGuard},
};

use super::{
    frame::{Appended, CALLS_MAX, CONTROL_PREFACE, Content, EntrySample, Frame, FrameCodec, Preface},
    protocol::Envelope,
};
use crate::{
    base::{proto::peerpb as pb, sync::Mutex, task},
    cluster::consensus::{HintedResponse, PeerError},
    net::Socket,
    store::members::Members,
};

/// Time limit for the response to a ping, in intervals between pings.
const UNANSWERED_PINGS_MAX: u32 = 2;

/// The receivers of the responses, by call; `None` after the connection has closed.
type Callers = Arc<Mutex<Option<BTreeMap<u64, mpsc::Sender<Content>>>>>;

/// Dropping it closes the connection.
#[derive(Debug)]
pub(super) struct FrameLink {
    queue: mpsc::UnboundedSender<Frame>,
    callers: Callers,
    last_call: AtomicU64,
    closed: DropGuard,
}

impl FrameLink {
    /// Begins the protocol, and runs the connection as a task.
    pub(super) async fn open(
        socket: Box<dyn Socket>,
        preface: Preface,
        (members, to): (Arc<Members>, u64),
        ping_interval: Duration,
    ) -> io::Result<FrameLink> {
        let (mut frames, mut sent_envelope) = (Framed::new(socket, FrameCodec::default()), Envelope::new(&members, to));
        frames.write_buffer_mut().extend_from_slice(&preface);
        frames.send(Frame { envelope: Some(sent_envelope), ..Frame::default() }).await?;
        if timeout(UNANSWERED_PINGS_MAX * ping_interval, frames.next()).await?.transpose()? != Some(Frame::default()) {
            return Err(io::ErrorKind::Unsupported.into());
        }
        members.set_other_past(to, false);
        let ((queue, mut queued), closed) = (mpsc::unbounded_channel(), CancellationToken::new());
        let callers: Callers = Arc::new(Mutex::new(Some(BTreeMap::new())));
        let link = FrameLink {
            queue: queue.clone(),
            callers: Arc::clone(&callers),
            last_call: AtomicU64::new(0),
            closed: closed.clone().drop_guard(),
        };
        task::spawn(async move {
            let ((sink, mut responses), unanswered_pings) = (frames.split(), AtomicU32::new(0));
            // Pings and their responses keep their order. The response to the ping `last_ping_behind_calls` therefore
            // shows that all requests have arrived.
            let [sent_pings, answered_pings, last_ping_behind_calls] = [0; 3].map(AtomicU64::new);
            let caller = |frame: &Frame| callers.lock().as_ref()?.get(&frame.call).cloned();
            let requests = stream::poll_fn(|context| {
                loop {
                    let Some(frame) = std::task::ready!(queued.poll_recv(context)) else { return Poll::Ready(None) };
                    // The entries of an abandoned call would delay its successor on a slow network.
                    if frame.content.is_none() || caller(&frame).is_some() {
                        let pings = sent_pings.fetch_add(frame.content.is_none().into(), Ordering::Relaxed);
                        if frame.content.is_some() {
                            last_ping_behind_calls.store(pings + 1, Ordering::Relaxed);
                        }
                        let envelope = Envelope::new(&members, to);
                        let envelope =
                            (std::mem::replace(&mut sent_envelope, envelope) != envelope).then_some(envelope);
                        return Poll::Ready(Some(Ok(Frame { envelope, ..frame })));
                    }
                }
            });
            let receive = async {
                while let Some(Ok(frame)) = responses.next().await {
                    unanswered_pings.store(0, Ordering::Relaxed);
                    answered_pings.fetch_add((frame == Frame::default()).into(), Ordering::Relaxed);
                    if let Some((caller, content)) = caller(&frame).zip(frame.content) {
                        drop(caller.send(content).await);
                    }
                }
            };
            let ping = async {
                // A ping can wait behind a slow transfer of entries, whose caller has its own time limit.
                let may_be_late = || {
                    preface != CONTROL_PREFACE
                        && answered_pings.load(Ordering::Relaxed) < last_ping_behind_calls.load(Ordering::Relaxed)
                        && callers.lock().as_ref().is_some_and(|callers| !callers.is_empty())
                };
                while unanswered_pings.fetch_add(1, Ordering::Relaxed) < UNANSWERED_PINGS_MAX || may_be_late() {
                    drop(queue.send(Frame::default()));
                    sleep(ping_interval).await;
                }
            };
            tokio::select! {
                biased;
                _ = requests.forward(sink) => {}
                () = receive => {}
                () = ping => {}
                () = closed.cancelled() => {}
            }
            closed.cancel();
            *callers.lock() = None;
        });
        Ok(link)
    }

    /// Returns the token that ends with the connection, and that ends it.
    pub(super) fn closed(&self) -> &CancellationToken {
        self.closed.token()
    }

    pub(super) async fn call(self: Arc<Self>, request: Content) -> Result<Content, PeerError> {
        let mut call = FrameCall::begin(self);
        call.send(request, Vec::new())?;
        outcome(call.responses.recv().await)
    }

    pub(super) fn replicate(
        self: Arc<Self>,
        mut samples: Vec<EntrySample>,
        requests: BoxStream<'static, pb::AppendRequest>,
    ) -> BoxStream<'static, Result<HintedResponse, PeerError>> {
        let (mut call, mut requests) = (FrameCall::begin(self), requests.fuse());
        let responses = stream::poll_fn(move |context| {
            while let Poll::Ready(Some(request)) = requests.poll_next_unpin(context) {
                call.send(Content::Append(request), mem::take(&mut samples))?;
            }
            call.responses.poll_recv(context).map(|content| Some(outcome(content)))
        });
        let read = |content: Result<_, _>| match content? {
            Content::Appended(Appended { response: Some(response), hint }) => {
                Ok((response, hint.map(|hint| hint.positions)))
            }
            _ => Err(unexpected_frame()),
        };
        responses.map(read).boxed()
    }
}

/// Dropping it abandons the call.
struct FrameCall {
    link: Arc<FrameLink>,
    number: u64,
    responses: mpsc::Receiver<Content>,
}

impl FrameCall {
    fn begin(link: Arc<FrameLink>) -> FrameCall {
        let (number, (sender, responses)) =
            (link.last_call.fetch_add(1, Ordering::Relaxed) + 1, mpsc::channel(CALLS_MAX));
        if let Some(callers) = &mut *link.callers.lock() {
            callers.insert(number, sender);
        }
        FrameCall { link, number, responses }
    }

    fn send(&self, request: Content, samples: Vec<EntrySample>) -> Result<(), PeerError> {
        self.link
            .queue
            .send(Frame { samples, ..Frame::new(self.number, request) })
            .map_err(|_| PeerError::NotSent("the connection was closed".into()))
    }
}

impl Drop for FrameCall {
    fn drop(&mut self) {
        if let Some(callers) = &mut *self.link.callers.lock() {
            callers.remove(&self.number);
        }
    }
}

fn outcome(content: Option<Content>) -> Result<Content, PeerError> {
    match content {
        Some(Content::Failed(reason)) => Err(PeerError::Unknown(reason)),
        content => content.ok_or_else(|| PeerError::Unknown("the connection was closed".into())),
    }
}

pub(super) fn unexpected_frame() -> PeerError {
    PeerError::Unknown("the member sent an unexpected frame".into())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use tokio::io::{AsyncReadExt as _, duplex};

    use super::*;
    use crate::{api::peer::frame::LOG_PREFACE, store::members::Member};

    const INTERVAL: Duration = Duration::from_secs(1);

    /// Opens a connection for entries to a member that responds to pings until the token is canceled.
    async fn open() -> (Arc<FrameLink>, CancellationToken) {
        let ((near, mut far), silence) = (duplex(1 << 20), CancellationToken::new());
        let is_silent = silence.clone();
        tokio::spawn(async move {
            far.read_exact(&mut Preface::default()).await.unwrap();
            let mut frames = Framed::new(far, FrameCodec::default());
            while let Some(Ok(frame)) = frames.next().await {
                if frame.content.is_none() && !is_silent.is_cancelled() {
                    frames.send(Frame::default()).await.unwrap();
                }
            }
        });
        let members = Members::new(7, 1, Vec::from([1, 2].map(|id| Member { id, ..Member::default() })));
        let link = FrameLink::open(Box::new(near), LOG_PREFACE, (Arc::new(members), 2), INTERVAL).await.unwrap();
        (Arc::new(link), silence)
    }

    async fn ends(link: &FrameLink) -> bool {
        timeout(4 * INTERVAL, link.closed().cancelled()).await.is_ok()
    }

    #[tokio::test(start_paused = true)]
    async fn a_dead_connection_ends_unless_entries_may_delay_its_pings() {
        let entries = || Content::Append(pb::AppendRequest::default());
        let (link, silence) = open().await;
        let call = FrameCall::begin(Arc::clone(&link));
        call.send(entries(), Vec::new()).unwrap();
        assert!(!ends(&link).await);
        silence.cancel();
        assert!(ends(&link).await, "the call is idle");

        let (link, silence) = open().await;
        silence.cancel();
        let call = FrameCall::begin(Arc::clone(&link));
        call.send(entries(), Vec::new()).unwrap();
        assert!(!ends(&link).await);
        drop(call);
        assert!(ends(&link).await, "the member is no longer the leader");
    }
}
