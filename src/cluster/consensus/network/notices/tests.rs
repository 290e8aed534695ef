#![allow(clippy::unwrap_used, reason = "tests")]

use futures_util::FutureExt as _;
use tokio::{sync::mpsc, time::advance};

use super::*;
use crate::{
    cluster::consensus::{
        batch::ProposalBatch,
        types::{LogId, Membership, Vote, log_id_of},
    },
    store::mvcc::LogPosition,
};

const TERM: u64 = 3;
const FOLLOWER: u64 = 2;

/// The stream from member 1 to [`FOLLOWER`].
struct Link {
    status: Arc<MemberStatus>,
    library: mpsc::UnboundedSender<Request>,
    sent: BoxStream<'static, SizedRequest>,
    last: u64,
    committed: u64,
}

fn at(index: u64) -> Option<LogId> {
    log_id_of(LogPosition { term: TERM, index })
}

fn voters(ids: &[u64]) -> Membership {
    Membership::new_with_defaults(vec![ids.iter().copied().collect()], [])
}

impl Link {
    fn new(ids: &[u64], feature_level: u64) -> Link {
        let (status, members) = (Arc::new(MemberStatus::new(1)), Arc::new(Members::new(7, 1, Vec::new())));
        status.membership_applied(0, &voters(ids));
        status.voted(&Vote::new_committed(TERM, 1));
        drop(members.raise_feature_level(feature_level));
        let (library, mut requests) = mpsc::unbounded_channel();
        let requests = stream::poll_fn(move |context| requests.poll_recv(context)).boxed();
        let sent = Notices::stream(requests, FOLLOWER, Arc::clone(&status), members).boxed();
        Link { status, library, sent, last: 0, committed: 0 }
    }

    fn of_three() -> Link {
        Link::new(&[1, 2, 3], Feature::EarlyCommits.level())
    }

    fn request(&self, entries: Vec<Entry>) {
        let (vote, prev_log_id, leader_commit) = (Vote::new_committed(TERM, 1), at(self.last), at(self.committed));
        self.library.send(Request { vote, prev_log_id, entries, leader_commit }).unwrap();
    }

    /// Appends an entry, and returns the commit index that it carries.
    fn append(&mut self, forwarder: Option<u64>) -> u64 {
        let batch = ProposalBatch::new(&[], Vec::new(), None);
        forwarder.into_iter().for_each(|id| batch.set_forwarder(id));
        self.request(vec![Entry { log_id: at(self.last + 1).unwrap(), payload: Payload::Normal(batch) }]);
        self.last += 1;
        self.poll().unwrap().0
    }

    fn commit(&mut self) -> Option<(u64, u64)> {
        self.committed = self.last;
        self.request(Vec::new());
        self.poll()
    }

    fn sync(&mut self) -> Option<(u64, u64)> {
        self.status.durable.send_replace(self.last);
        self.poll()
    }

    /// Returns the commit index and the announced index of the next request, if one is due.
    fn poll(&mut self) -> Option<(u64, u64)> {
        let (request, _) = self.sent.next().now_or_never()??;
        Some((request.committed.unwrap_or_default().index, request.durable_index))
    }
}

#[tokio::test(start_paused = true)]
async fn the_next_entry_replaces_a_notice_and_the_last_one_is_only_delayed() {
    let mut link = Link::of_three();
    for number in 0..3 {
        assert_eq!((link.append(Some(3)), link.sync(), link.commit()), (number, None, None));
    }
    advance(HOLD_MAX).await;
    assert_eq!((link.poll(), link.poll()), (Some((3, 0)), None));
}

#[tokio::test(start_paused = true)]
async fn the_notice_of_an_occasional_write_is_not_held() {
    let mut link = Link::of_three();
    link.append(None);
    link.commit();
    advance(HOLD_MAX).await;
    link.append(None);
    assert_eq!(link.commit(), Some((2, 0)));
}

#[tokio::test(start_paused = true)]
async fn a_read_releases_the_notice_that_it_needs() {
    let mut link = Link::of_three();
    link.append(None);
    assert_eq!(link.commit(), None);
    link.status.followers_read_index.send_replace(2);
    assert_eq!(link.poll(), Some((1, 0)));
    link.append(None);
    assert_eq!(link.commit(), Some((2, 0)));
    link.append(None);
    assert_eq!(link.commit(), None);
}

#[tokio::test(start_paused = true)]
async fn a_forwarder_gets_the_sync_or_the_commit_whichever_is_first() {
    let mut link = Link::of_three();
    link.append(Some(FOLLOWER));
    assert_eq!((link.poll(), link.sync(), link.commit()), (None, Some((0, 1)), None));
    link.append(Some(FOLLOWER));
    assert_eq!((link.commit(), link.sync()), (Some((2, 0)), None));
}

#[tokio::test(start_paused = true)]
async fn other_clusters_and_older_followers_get_only_the_commit() {
    let level = Feature::EarlyCommits.level();
    let cases: [(&[u64], _, _); 5] = [
        (&[1, 2], level, FOLLOWER),
        (&[1, 2, 3, 4], level, FOLLOWER),
        (&[1, 3, 4], level, FOLLOWER),
        (&[1, 2, 3], level - 1, FOLLOWER),
        (&[1, 2, 3], level, 0),
    ];
    for (ids, level, forwarder) in cases {
        let mut link = Link::new(ids, level);
        link.append(Some(forwarder));
        assert_eq!((link.sync(), link.commit()), (None, Some((1, 0))), "{ids:?} at level {level}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_change_before_the_sync_ends_the_announcement() {
    let changes: [fn(&MemberStatus); 3] = [
        |status| status.membership_appended(2, &voters(&[1, 2, 3, 4])),
        |status| status.voted(&Vote::new(TERM + 1, 3)),
        |status| status.voted(&Vote::new_committed(TERM + 2, 1)),
    ];
    for change in changes {
        let mut link = Link::of_three();
        link.append(Some(FOLLOWER));
        change(&link.status);
        assert_eq!((link.sync(), link.commit()), (None, Some((1, 0))));
    }
}
