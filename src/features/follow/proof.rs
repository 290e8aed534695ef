//! Shows that an etcd continues the history of the copy. An emptied or restored etcd keeps its cluster id.
//!
//! etcd must have the revision of the copy, and the same keys at that revision. Two histories that have parted differ in
//! their last changes, so these are the sample. Only the hourly hash compares all keys.

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use tokio::time::{sleep, timeout};

use super::{
    Failure, Follower, RETRY_PAUSE,
    source::{Session, SourceError},
};
use crate::{
    base::{
        error::ApiError,
        proto::{etcdserverpb::RangeRequest, mvccpb::KeyValue, revgatepb::ImportedUsers},
        task::pool::spawn_blocking,
    },
    cluster::node::WorkKind,
    store::mvcc::{MvccError, Store, buckets},
};

/// Number of the last revisions, and of the last written keys, that a thorough proof compares.
const SAMPLE_SIZE: usize = 32;
/// Size of the values that a proof reads from etcd, in bytes. Further keys are compared without their values.
const VALUE_BYTES_MAX: usize = 64 << 10;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Depth {
    /// The last change. Behind a proxy, etcd can be replaced although the connection stays.
    Brief,
    /// The sample and the number of keys, for a new connection.
    Thorough,
}

#[derive(PartialEq, Eq)]
pub(super) enum Verdict {
    Continues,
    /// One side lacks the history for a comparison.
    Unknown,
    Differs(String),
}

/// Reads, each with the result that the copy has for it.
#[derive(Default)]
struct Sample {
    reads: Vec<(RangeRequest, Option<KeyValue>)>,
    count: Option<i64>,
}

impl Sample {
    fn of(store: &Store, revision: i64, depth: Depth) -> Result<Sample, MvccError> {
        let (mut sample, mut keys, oldest) = (Sample::default(), Vec::new(), store.compact_revision().max(1));
        for main in (oldest..=revision).rev().take(if depth == Depth::Thorough { SAMPLE_SIZE } else { 1 }) {
            let Some(sets) = unless_damaged(store.changes_since(main, 1, 0))? else { continue };
            let Some(change) = sets.first().and_then(|set| set.changes.last()) else { continue };
            keys.push((change.kv.key.clone(), main));
            // The absence of a key proves nothing by itself.
            keys.extend((change.tombstone && main > oldest).then(|| (change.kv.key.clone(), main - 1)));
        }
        if depth == Depth::Thorough {
            let (count, newest) = store.newest_keys(revision, SAMPLE_SIZE)?;
            keys.extend(newest.into_iter().map(|key| (key, revision)));
            sample.count = Some(count);
        }
        // The record of a bumped revision has no key.
        keys.retain(|(key, _)| !key.is_empty());
        if keys.first().is_none_or(|(_, main)| *main < revision) {
            keys.push((Bytes::from_static(&[0]), revision));
        }
        let mut value_bytes = 0;
        for (key, revision) in keys {
            let Some(own) = unless_damaged(store.get(&key, revision))? else { continue };
            let is_required = depth == Depth::Thorough && value_bytes == 0;
            value_bytes += own.as_ref().map_or(0, |own| own.value.len());
            let keys_only = own.is_none() || (value_bytes > VALUE_BYTES_MAX && !is_required);
            let own = own.map(|own| comparable(own, keys_only));
            sample.reads.push((RangeRequest { key, revision, keys_only, ..Default::default() }, own));
        }
        Ok(sample)
    }

    /// Returns true if etcd has the same results. Fails if it has compacted `revision`.
    async fn matches(self, session: &Session, revision: i64) -> Result<bool, SourceError> {
        let compare = |(read, own): (RangeRequest, Option<KeyValue>)| async move {
            let (is_older, keys_only) = (read.revision < revision, read.keys_only);
            match session.range(read).await {
                Err(SourceError::Refused(ApiError::Compacted)) if is_older => Ok(true),
                found => found.map(|mut found| found.kvs.pop().map(|kv| comparable(kv, keys_only)) == own),
            }
        };
        let equal: Vec<bool> = stream::iter(self.reads).map(compare).buffered(SAMPLE_SIZE).try_collect().await?;
        Ok(!equal.contains(&false) && (self.count.is_none() || self.count == Some(session.count(revision).await?)))
    }
}

/// Skips a record that this member cannot read. A single member keeps following with such a record.
fn unless_damaged<T>(read: Result<T, MvccError>) -> Result<Option<T>, MvccError> {
    match read {
        Err(error) if error.is_damage() => Ok(None),
        read => read.map(Some),
    }
}

/// Removes the fields that some versions of etcd omit with `keys_only`.
fn comparable(kv: KeyValue, keys_only: bool) -> KeyValue {
    if keys_only { KeyValue { value: Bytes::new(), lease: 0, ..kv } } else { kv }
}

impl Follower<'_> {
    /// Compares etcd with the copy on this member.
    pub(super) async fn compare(&self, session: &Session, depth: Depth) -> Result<Verdict, Failure> {
        let Some(record) = self.core.members.follow.get() else { return Ok(Verdict::Unknown) };
        let store = self.core.admit(WorkKind::Verify)?.store.clone();
        let revision = store.revision();
        let sample = match spawn_blocking(move || Sample::of(&store, revision, depth)).await? {
            _ if record.gaps_below.is_some() || self.record()?.copies != record.copies => None,
            Ok(sample) => Some(sample),
            Err(MvccError::Compacted { .. }) => return Err("the copy was compacted during a comparison".into()),
            Err(error) => return Err(error.into()),
        };
        let is_sampled = sample.is_some();
        let calls = async { tokio::join!(session.header(), sample.unwrap_or_default().matches(session, revision)) };
        let limit = self.core.request_timeout;
        // A large value may need longer on a slow link.
        let silence = async {
            sleep(limit).await;
            session.silent_for(limit).await
        };
        let (header, matches) = tokio::select! {
            results = calls => results,
            () = silence => return Err("no response".into()),
        };
        let header = header?;
        if header.cluster_id != record.source_cluster_id {
            return Err(format!("{} belongs to another cluster", session.url()).into());
        }
        Ok(match matches {
            _ if header.revision < revision => {
                Verdict::Differs(format!("etcd is at revision {}, but the copy at {revision}", header.revision))
            }
            Ok(true) if is_sampled => Verdict::Continues,
            Ok(true) | Err(SourceError::Refused(ApiError::Compacted)) => Verdict::Unknown,
            Ok(false) => Verdict::Differs(format!("revision {revision} of etcd differs from that of the copy")),
            Err(error) => return Err(error.into()),
        })
    }

    /// Stops the following if etcd has another history. Returns false if only a snapshot can tell.
    pub(super) async fn prove(&self, session: &Session, depth: Depth) -> Result<bool, Failure> {
        match Box::pin(self.compare(session, depth)).await? {
            Verdict::Differs(what) => Err(self.stop(&what).await),
            verdict => Ok(verdict == Verdict::Continues),
        }
    }

    /// Confirms that the responses of a connection so far belong to the history of the copy.
    pub(super) async fn confirm(&self, session: &Session) -> Result<(), Failure> {
        let proven = async {
            // The compacted revisions may be on their way.
            while !self.prove(session, Depth::Brief).await? {
                sleep(RETRY_PAUSE).await;
            }
            Ok(())
        };
        timeout(self.core.request_timeout, proven).await.map_err(|_| "the copy has not caught up with etcd")?
    }

    /// Returns the state of the copied users. It must be read before the users of etcd.
    pub(super) async fn known_users(&self) -> Result<KnownUsers, Failure> {
        let (state, follow) = (self.state()?, &self.core.members.follow);
        let (store, own_revision) = (state.store.clone(), state.auth.revision());
        let stored = spawn_blocking(move || store.bucket_pairs(buckets::META)).await??;
        let stored = stored.iter().find(|(key, _)| key == buckets::SOURCE_AUTH_REVISION);
        let stored = stored.and_then(|(_, text)| str::from_utf8(text).ok()?.parse().ok());
        let record = follow.get();
        let password_revision = record.as_ref().and_then(|record| record.password_revision);
        let source_revision =
            record.and(stored.max(password_revision).max(Some(follow.source_auth_revision()))).unwrap_or(0);
        Ok(KnownUsers { own_revision, source_revision, password_revision })
    }

    /// Stops the following unless the users of a snapshot continue those of the copy.
    pub(super) async fn prove_users(&self, known: KnownUsers, users: &ImportedUsers) -> Result<(), Failure> {
        let (auth, found, copied) = (&self.state()?.auth, users.auth_revision, known.source_revision);
        // Enabling authentication is the only change that keeps the auth revision.
        let is_changed = || {
            (auth.is_enabled() && !users.is_enabled)
                || (known.password_revision == Some(found)
                    && auth.differs_from(&ImportedUsers { is_enabled: auth.is_enabled(), ..users.clone() }))
        };
        let differs = found < copied || (found == copied && is_changed());
        if differs {
            if auth.revision() != known.own_revision {
                return Err("the users of etcd have changed during the download".into());
            }
            let what =
                format!("the users of etcd (auth revision {found}) do not continue those of the copy ({copied})");
            return Err(self.stop(&what).await);
        }
        Ok(())
    }
}

/// The auth revisions that describe the copied users.
#[derive(Clone, Copy)]
pub(super) struct KnownUsers {
    pub(super) own_revision: u64,
    /// An auth revision that etcd has reached.
    pub(super) source_revision: u64,
    password_revision: Option<u64>,
}
