//! Watches of the embedded client.

use std::{
    collections::VecDeque,
    fmt,
    future::poll_fn,
    pin::Pin,
    task::{Context, Poll, ready},
};

use futures_util::Stream;

use super::{
    error::Error,
    types::{Entry, Keys},
};
use crate::{
    base::error::ApiError,
    service::{Caller, Services, WatchRefusal, WatchSession},
    store::{
        mvcc::{KeyChange, KeyRange},
        watch::{CreateError, Delivery, WatchSpec},
    },
};

/// A change of one key.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Event {
    /// A key was written.
    Put(Entry),
    /// A key was deleted, or has expired.
    #[non_exhaustive]
    Delete {
        /// The name of the key.
        key: Vec<u8>,
        /// The revision of the deletion.
        revision: i64,
    },
}

/// A [`Stream`] with the events of one revision in each item. Dropping it ends the watch.
///
/// Its last item is an error: the member has stopped or lost its leader, the user has lost the permission, or a
/// compaction has overtaken the reader. To miss nothing, watch again since the revision of the last event.
pub struct Watch {
    /// `None` after the error.
    session: Option<WatchSession>,
    unread: VecDeque<Vec<Event>>,
}

impl Watch {
    pub(super) async fn open(
        services: &Services,
        caller: Caller,
        keys: Keys,
        since: Option<i64>,
    ) -> Result<Watch, ApiError> {
        if keys.start.is_empty() {
            return Err(ApiError::KeyNotProvided);
        }
        services.watch.catch_up().await?;
        let current = services.kv.revision();
        let since = match since.unwrap_or(current) {
            ..0 => return Err(ApiError::Malformed("the revision of a watch is negative".into())),
            // Such a revision is from another store, or from before a restore.
            since if since > current => return Err(ApiError::FutureRevision),
            since => since,
        };
        let spec = WatchSpec {
            range: KeyRange::new(keys.start, keys.end),
            start_revision: since + 1,
            progress_notify: false,
            no_put: false,
            no_delete: false,
            prev_kv: false,
            fragment: false,
            watch_id: 0,
        };
        let mut session = services.watch.open(caller, true, None);
        session.create(spec, None, None).map_err(|refusal| match refusal {
            WatchRefusal::Denied(error) => error,
            WatchRefusal::Invalid(CreateError::MemberFull) => ApiError::TooManyRequests,
            WatchRefusal::Invalid(error) => ApiError::Malformed(error.to_string()),
        })?;
        Ok(Watch { session: Some(session), unread: VecDeque::new() })
    }

    /// Returns the next item of the stream, for programs without a crate for streams. Cancel safe.
    pub async fn next(&mut self) -> Option<Result<Vec<Event>, Error>> {
        poll_fn(|context| Pin::new(&mut *self).poll_next(context)).await
    }
}

impl Stream for Watch {
    type Item = Result<Vec<Event>, Error>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let error = loop {
            if let Some(events) = self.unread.pop_front() {
                return Poll::Ready(Some(Ok(events)));
            }
            let Some(session) = &mut self.session else { return Poll::Ready(None) };
            match ready!(session.poll_delivery(context)) {
                Some(Delivery::Events { events, .. }) => {
                    let revisions = events.chunk_by(|a, b| a.record.revision.main == b.record.revision.main);
                    self.unread.extend(revisions.map(|events| events.iter().map(|each| event(&each.record)).collect()));
                }
                Some(Delivery::Created { .. } | Delivery::Progress { .. }) => {}
                Some(Delivery::Canceled { compact_revision: 1.., .. }) => break ApiError::Compacted,
                Some(Delivery::Canceled { reason, .. } | Delivery::Refused { reason, .. }) => {
                    break session.take_revocation().unwrap_or(ApiError::DataLoss(reason));
                }
                None => break session.failure().unwrap_or(ApiError::Stopped),
            }
        };
        self.session = None;
        Poll::Ready(Some(Err(Error::of_refusal(error))))
    }
}

impl fmt::Debug for Watch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Watch").field("is_open", &self.session.is_some()).finish_non_exhaustive()
    }
}

fn event(change: &KeyChange) -> Event {
    if change.tombstone {
        Event::Delete { key: change.kv.key.to_vec(), revision: change.revision.main }
    } else {
        Event::Put(Entry::of((&change.kv).into()))
    }
}
