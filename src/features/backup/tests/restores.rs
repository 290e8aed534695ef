//! Restores from objects that the tests upload by hand: overlapping, damaged, missing, and from several clusters.

use futures_util::{FutureExt as _, TryStreamExt as _};
use object_store::{ObjectStore as _, ObjectStoreExt as _, path::Path};
use tokio_util::sync::CancellationToken;

use super::{faulty_store::FaultyStore, state};
use crate::{
    base::proto::{etcdserverpb as pb, revgatepb::command::Request},
    features::backup::{Target, Timeline, names::Object},
    store::{
        apply::fixture::{self, Fixture},
        mvcc::{Batch, Position},
    },
};

const TIMELINE: Timeline = Timeline { lineage: 1, branch: 1 };

/// A store, and the timeline to which it uploads.
struct Source {
    fixture: Fixture,
    bucket: FaultyStore,
    timeline: Timeline,
    now_millis: u64,
}

fn block_on<T>(task: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap().block_on(task)
}

impl Source {
    fn new(bucket: &FaultyStore) -> Source {
        let fixture = Fixture::new();
        fixture.state.store.start_journal(1 << 20).unwrap();
        Source { fixture, bucket: bucket.clone(), timeline: TIMELINE, now_millis: 1_000 }
    }

    /// Applies a command. Returns the position after it.
    fn apply(&mut self, request: Request) -> Position {
        let index = self.fixture.position().index + 1;
        self.fixture.apply_at(index, vec![request]).remove(0).unwrap();
        self.fixture.state.store.journal_end()
    }

    fn put(&mut self, value: &str) -> Position {
        self.apply(fixture::put("key", value))
    }

    fn flush(&self) {
        let (sender, flushed) = std::sync::mpsc::channel();
        self.fixture.state.store.flush(Box::new(move |result| sender.send(result.is_ok()).unwrap()));
        assert!(flushed.recv().unwrap());
    }

    fn snapshot(&mut self) -> Object {
        self.flush();
        self.now_millis += 1;
        let (snapshot, stop) = (self.fixture.state.store.snapshot().unwrap(), CancellationToken::new());
        let digest = self.fixture.state.store.journal_digest(snapshot.extent().unwrap().0);
        block_on(self.bucket.writer().upload_snapshot(self.timeline, (snapshot, digest), self.now_millis, &stop))
            .unwrap()
            .unwrap()
    }

    fn upload(&mut self, batch: Batch) -> Object {
        self.now_millis += 1;
        block_on(self.bucket.writer().upload_changes(self.timeline, batch, self.now_millis)).unwrap()
    }

    fn changes(&mut self, from: Position) -> Object {
        self.upload(self.fixture.state.store.journal_batch(from, 1 << 20).unwrap())
    }
}

impl FaultyStore {
    fn path_of(&self, object: &Object) -> Path {
        let all: Vec<_> = self.list(None).try_collect().now_or_never().unwrap().unwrap();
        all.into_iter().map(|file| file.location).find(|path| path.filename() == Some(&object.name())).unwrap()
    }

    fn content(&self, object: &Object) -> Vec<u8> {
        block_on(async { self.get(&self.path_of(object)).await?.bytes().await }).unwrap().into()
    }

    fn replace(&self, object: &Object, content: Vec<u8>) {
        block_on(self.put(&self.path_of(object), content.into())).unwrap();
    }

    /// Returns the restored value of the only key, or the error.
    fn value(&self, target: Target) -> Result<String, String> {
        let state = state::restore(&self.reader(), target).map_err(|error| error.to_string())?;
        Ok(String::from_utf8(state.pairs[0].value.to_vec()).unwrap())
    }

    fn problems(&self) -> Vec<String> {
        self.reader().verify(None, &|_, _| {}).unwrap().into_iter().flat_map(|timeline| timeline.problems).collect()
    }
}

#[test]
fn a_restore_expires_no_lease_and_adds_no_revision() {
    let bucket = FaultyStore::default();
    let mut source = Source::new(&bucket);
    let start = source.snapshot().to;
    source.apply(Request::LeaseGrant(pb::LeaseGrantRequest { id: 7, ttl: 1 }));
    source.apply(fixture::put_leased("leased", 7));
    source.apply(Request::LeaseRevoke(pb::LeaseRevokeRequest { id: 7 }));
    source.changes(start);
    let [alive, revoked] = [2, 3].map(|revision| state::restore(&bucket.reader(), Target::Revision(revision)).unwrap());
    assert_eq!((alive.rebuilt.revision, alive.pairs[0].lease, revoked.pairs.len()), (2, 7, 0));
    assert_eq!(alive.tables.len(), revoked.tables.len() + 1);
}

#[test]
fn the_name_of_a_snapshot_has_its_own_revision() {
    let bucket = FaultyStore::default();
    let mut source = Source::new(&bucket);
    source.put("saved");
    source.flush();
    let (snapshot, stop) = (source.fixture.state.store.snapshot().unwrap(), CancellationToken::new());
    source.put("later");
    source.flush();
    let object = block_on(bucket.writer().upload_snapshot(TIMELINE, (snapshot, None), 1, &stop)).unwrap().unwrap();
    assert_eq!((object.to.revision, bucket.value(Target::Newest)), (2, Ok("saved".into())));
}

#[test]
fn overlapping_uploads_must_agree() {
    let bucket = FaultyStore::default();
    let (mut leader, mut copy) = (Source::new(&bucket), Source::new(&bucket));
    let start = leader.snapshot().to;
    let first = leader.put("a");
    leader.put("b");
    leader.changes(start);
    leader.put("c");
    leader.changes(first);
    assert_eq!((bucket.value(Target::Newest), bucket.problems()), (Ok("c".into()), Vec::new()));

    for value in ["a", "other", "c", "d"] {
        copy.put(value);
    }
    copy.changes(first);
    assert!(bucket.value(Target::Newest).unwrap_err().contains("differ in revision 3"));
    assert!(bucket.problems()[0].contains("differ in revision 3"));
}

#[test]
fn no_flipped_bit_causes_a_wrong_restore() {
    let bucket = FaultyStore::default();
    let mut source = Source::new(&bucket);
    source.put("old");
    let snapshot = source.snapshot();
    source.put("new");
    let changes = source.changes(snapshot.to);
    for (object, advice) in [(snapshot, "No revision can be restored"), (changes, "use --revision 2")] {
        let intact = bucket.content(&object);
        for place in (0..intact.len()).step_by(intact.len() / 40) {
            let mut damaged = intact.clone();
            damaged[place] ^= 1 << (place % 8);
            bucket.replace(&object, damaged);
            // Some bits of the frame have no meaning.
            match bucket.value(Target::Newest) {
                Ok(value) => assert_eq!(value, "new"),
                Err(error) => assert!(error.contains(&object.name()) && error.contains(advice), "{error}"),
            }
        }
        bucket.replace(&object, intact);
    }
}

#[test]
fn an_older_snapshot_replaces_a_damaged_one() {
    let bucket = FaultyStore::default();
    let mut source = Source::new(&bucket);
    let start = source.snapshot().to;
    source.put("a");
    let (first, snapshot) = (source.changes(start), source.snapshot());
    source.put("b");
    source.changes(first.to);
    bucket.replace(&snapshot, Vec::new());
    let state = state::restore(&bucket.reader(), Target::Newest).unwrap();
    assert_eq!(state.pairs[0].value, "b");
    assert!(state.rebuilt.warnings[0].contains(&snapshot.name()), "{:?}", state.rebuilt);
}

#[test]
fn a_missing_object_is_never_skipped() {
    let bucket = FaultyStore::default();
    let mut source = Source::new(&bucket);
    source.put("a");
    source.snapshot();
    // The missing change has no revision.
    let missed = source.apply(Request::LeaseGrant(pb::LeaseGrantRequest { id: 7, ttl: 60 }));
    source.put("b");
    source.changes(missed);
    let error = bucket.value(Target::Newest).unwrap_err();
    assert!(error.contains("leases, users or roles after revision 2 are missing") && error.contains("--revision 2"));
    assert_eq!((bucket.value(Target::Revision(2)), bucket.problems().len()), (Ok("a".into()), 1));
}

#[test]
fn changes_from_the_history_keep_the_leases_of_keys() {
    let bucket = FaultyStore::default();
    let mut source = Source::new(&bucket);
    let start = source.snapshot().to;
    source.apply(Request::LeaseGrant(pb::LeaseGrantRequest { id: 7, ttl: 60 }));
    source.apply(fixture::put_leased("leased", 7));
    source.apply(Request::LeaseRevoke(pb::LeaseRevokeRequest { id: 7 }));
    source.flush();
    source.upload(source.fixture.state.store.history_batch(start, 1 << 20).unwrap());
    let [alive, revoked] = [2, 3].map(|revision| state::restore(&bucket.reader(), Target::Revision(revision)).unwrap());
    assert_eq!(alive.tables.len(), revoked.tables.len() + 1);
    assert_eq!((alive.rebuilt.warnings.len(), revoked.rebuilt.warnings.len()), (2, 0));
}

#[test]
fn without_markers_an_empty_cluster_hides_no_lost_one_and_two_clusters_are_not_mixed_up() {
    let bucket = FaultyStore::default();
    let mut lost = Source::new(&bucket);
    let end = lost.put("lost");
    lost.snapshot();
    let mut empty = Source { timeline: Timeline { lineage: 2, branch: 1 }, now_millis: 2_000, ..Source::new(&bucket) };
    let start = empty.snapshot().to;
    assert_eq!(bucket.value(Target::Newest), Ok("lost".into()));

    empty.put("new");
    empty.changes(start);
    assert_eq!(bucket.value(Target::Newest), Ok("new".into()));

    lost.now_millis = 3_000;
    lost.put("alive");
    lost.changes(end);
    assert!(bucket.value(Target::Newest).unwrap_err().contains("--timeline"));
}

#[test]
fn the_journal_drops_old_entries_instead_of_growing() {
    let mut source = Source::new(&FaultyStore::default());
    let (store, value) = (source.fixture.state.store.clone(), "x".repeat(100 << 10));
    let positions = Vec::from_iter((0..30).map(|_| source.put(&value)));
    let kept = Vec::from_iter(positions.iter().filter_map(|position| store.journal_bytes_after(*position)));
    assert!(kept.len() == 11 && kept[0] <= 1 << 20, "{kept:?}");
    source.put(&"x".repeat(2 << 20));
    assert_eq!(store.journal_bytes_after(positions[29]), None);
}

#[test]
fn a_restore_refuses_a_state_that_differs_from_the_digest_of_the_leader() {
    let grant = |id| Request::LeaseGrant(pb::LeaseGrantRequest { id, ttl: 60 });
    for (own, other) in [(fixture::put("first", "a"), fixture::put("first", "b")), (grant(1), grant(2))] {
        let bucket = FaultyStore::default();
        let (mut leader, mut copy) = (Source::new(&bucket), Source::new(&bucket));
        copy.apply(other);
        copy.snapshot();
        let start = leader.apply(own);
        let middle = leader.put("middle");
        leader.put("last");
        leader.changes(start);
        for target in [Target::Newest, Target::Revision(middle.revision)] {
            assert!(bucket.value(target).unwrap_err().contains("does not match the digest"));
        }
        let mut reader = bucket.reader();
        reader.checks_digest = false;
        assert_eq!(state::restore(&reader, Target::Newest).unwrap().rebuilt.proven_revision, None);
    }
}

#[test]
fn an_exact_state_stays_the_same_while_the_backup_grows() {
    let bucket = FaultyStore::default();
    let mut source = Source::new(&bucket);
    source.put("a");
    let mut end = source.snapshot().to;
    for id in 1..4 {
        let first = state::restore(&bucket.reader(), Target::Newest).unwrap();
        assert_eq!(first.rebuilt.proven_revision, Some(2));
        source.apply(Request::LeaseGrant(pb::LeaseGrantRequest { id, ttl: 60 }));
        end = source.changes(end).to;
        if id == 2 {
            source.snapshot();
        }
        let mut exact = first.rebuilt.state;
        assert_eq!(state::restore(&bucket.reader(), Target::Exact(exact)).unwrap().tables, first.tables);
        exact.sum ^= 1;
        assert!(bucket.value(Target::Exact(exact)).unwrap_err().contains("another state"));
    }
}

#[test]
fn expiry_during_a_check_is_no_damage() {
    for is_expiry in [true, false] {
        let bucket = FaultyStore::default();
        let mut source = Source::new(&bucket);
        let old = source.snapshot();
        source.put("a");
        let changes = source.changes(old.to);
        source.snapshot();
        let paths = Vec::from_iter([changes].iter().chain(is_expiry.then_some(&old)).map(|it| bucket.path_of(it)));
        let delete = |_, _| paths.iter().for_each(|path| block_on(bucket.delete(path)).unwrap());
        assert_eq!(bucket.reader().verify(None, &delete).unwrap()[0].problems.is_empty(), is_expiry);
    }
}
