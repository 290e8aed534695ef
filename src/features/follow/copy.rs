//! Brings the store to the state of a snapshot of etcd, and compares the two.
//!
//! The first copy and each later one are the same steps, because an empty store is an earlier state of every etcd. The
//! hash of etcd comes from its snapshot: its own `HashKV` would block its writes while it runs.

use tokio::time::timeout;

use super::{Failure, Follower, STEP_BYTES, import::EarlyWatch, snapshot::Snapshot, source::Session};
use crate::{
    base::{
        proto::{
            etcdserverpb::AlarmType,
            revgatepb::{
                CopyEnd, CopyStart, EqualHash, ImportedChange, ImportedChanges, ImportedUsers, follow_request::Step,
            },
        },
        task::pool::spawn_blocking,
    },
    store::mvcc::{KeyRange, KeysHash, MvccError},
};

impl Follower<'_> {
    /// Imports a snapshot. Keys are not served from the first step until the hashes are equal.
    pub(super) async fn copy(&self, session: &Session) -> Result<Option<EarlyWatch>, Failure> {
        let store = &self.state()?.store;
        if self.core.alarms.is_raised(AlarmType::Corrupt) {
            return Err("this cluster has a CORRUPT alarm".into());
        }
        tracing::info!(endpoint = session.url(), revision = store.revision(), "copying a snapshot of etcd");
        self.core.metrics.follow_copies.inc();
        let snapshot = self.download(session).await?;
        if snapshot.cluster_id == self.core.members.cluster_id() {
            tracing::warn!(
                "etcd has the same cluster id, so clients such as Patroni may refuse the lower Raft term of this \
                 cluster: start again with empty data dirs and another --initial-cluster-token"
            );
        }
        let revision = snapshot.file.revision;
        let compact_revision = snapshot.file.compact_revision.max(store.compact_revision());
        // The steps of an earlier attempt must be in the store before it is compared with the file.
        self.core.consensus.catch_up().await?;
        if revision < store.revision() {
            return Err(self.stop("the snapshot of etcd is older than the copy").await);
        }
        let hash = snapshot.read(move |file| file.hash(compact_revision)).await?;
        let (own, is_first) = (store.clone(), self.record().ok().is_none_or(|record| record.equal_hash.is_none()));
        let Some(changes) = snapshot.read(move |file| file.first_changes(&own, is_first)).await? else {
            return Err(self.stop("the snapshot of etcd does not continue the copy").await);
        };
        let users = snapshot.users().await?;
        self.prove_snapshot(&snapshot, &users, is_first).await?;
        let start = CopyStart {
            source_cluster_id: snapshot.cluster_id,
            compact_revision,
            users: Some(users),
            freeze_base: fastrand::u32(..),
        };
        self.propose(Step::StartCopy(start)).await?;
        self.import_ttls(&snapshot).await?;
        self.import_records(&snapshot, changes, true).await?;
        self.propose(Step::EndCopy(CopyEnd { revision, compact_revision })).await?;
        let (own, watch) = (self.own_hash(revision).await?, self.watch_early(session, revision).await);
        self.settle(own, hash, true).await?;
        tracing::info!(revision, "copied the snapshot of etcd");
        Ok(watch)
    }

    /// Stops the following unless a snapshot shares its past with the copy. After a compaction, any other store would
    /// look like one in which all keys of the copy were deleted.
    async fn prove_snapshot(
        &self,
        snapshot: &Snapshot<'_>,
        users: &ImportedUsers,
        is_first: bool,
    ) -> Result<(), Failure> {
        let state = self.state()?;
        if state.is_empty() {
            return Ok(());
        }
        let (store, all) = (state.store.clone(), KeyRange::From(vec![0].into()));
        let (common, (_, own)) =
            snapshot.read(move |file| Ok((file.common_keys(&store)?, store.known_and_live_keys(&all)))).await?;
        match common {
            None => Err(self.stop("the snapshot of etcd does not continue the copy").await),
            Some(0) if own > 0 && !is_first && !state.auth.shares_password(users) => {
                Err(self.stop("etcd has compacted its history, and has no key or password of the copy left").await)
            }
            Some(_) => self.prove_users(snapshot.known_users, users).await,
        }
    }

    /// Imports the missing revisions from a snapshot, as a watch would deliver them.
    pub(super) async fn catch_up(&self, session: &Session) -> Result<(), Failure> {
        tracing::info!(revision = self.core.figures().revision(), "catching up from a snapshot of etcd");
        let snapshot = self.download(session).await?;
        if snapshot.is_proven {
            self.import_passwords(session, &snapshot).await?;
            self.import_records(&snapshot, Vec::new(), false).await?;
        }
        Ok(())
    }

    /// Imports `changes`, and then all later records of a snapshot.
    async fn import_records(
        &self,
        snapshot: &Snapshot<'_>,
        mut changes: Vec<ImportedChange>,
        is_copy: bool,
    ) -> Result<(), Failure> {
        let mut after_revision = self.core.figures().revision();
        loop {
            let last = changes.last().map_or(after_revision, |change| change.main);
            let import = async {
                if changes.is_empty() {
                    return Ok(());
                }
                Ok(self.propose(Step::Changes(ImportedChanges { after_revision, is_copy, changes })).await?)
            };
            ((), changes) = tokio::try_join!(import, snapshot.read(move |file| file.changes_after(last, STEP_BYTES)))?;
            after_revision = last;
            if changes.is_empty() {
                return Ok(());
            }
        }
    }

    /// Compares the store with a new snapshot, and takes passwords and TTLs from it.
    pub(super) async fn verify(&self, session: &Session) -> Result<(), Failure> {
        let Follower { core, .. } = self;
        let before = self.record()?;
        let snapshot = self.download(session).await?;
        self.import_passwords(session, &snapshot).await?;
        let reached = timeout(core.request_timeout, self.reach(snapshot.file.revision)).await;
        reached.map_err(|_| "the copy has not caught up with etcd")??;
        self.import_ttls(&snapshot).await?;
        self.compact(snapshot.file.compact_revision).await?;
        let own = self.own_hash(snapshot.file.revision).await?;
        if before.gaps_below.is_some() || self.record()?.copies != before.copies {
            return Err("the cluster is copying a snapshot of etcd".into());
        }
        self.settle(own, snapshot.read(move |file| file.hash(own.compact_revision)).await?, false).await
    }

    /// Takes users, roles and passwords from a snapshot of the endpoint of `session`.
    pub(super) async fn import_passwords(&self, session: &Session, snapshot: &Snapshot<'_>) -> Result<(), Failure> {
        if !snapshot.is_proven {
            self.confirm(session).await?;
        }
        let users = snapshot.users().await?;
        self.prove_users(snapshot.known_users, &users).await?;
        if self.record()?.password_revision != Some(users.auth_revision) || self.state()?.auth.differs_from(&users) {
            self.propose_at(snapshot.known_users.own_revision, Step::Users(users))
                .await
                .map_err(|error| format!("users of etcd: {error}"))?;
        }
        Ok(())
    }

    async fn own_hash(&self, revision: i64) -> Result<KeysHash, Failure> {
        let store = self.state()?.store.clone();
        spawn_blocking(move || store.hash_keys(revision)).await?.map_err(|error| match error {
            MvccError::Compacted { .. } => "etcd was compacted beyond its snapshot during the comparison".into(),
            other => other.into(),
        })
    }

    /// Records an equal hash, or stops the following.
    async fn settle(&self, own: KeysHash, expected: u32, completes_copy: bool) -> Result<(), Failure> {
        let KeysHash { hash, revision, .. } = own;
        if hash != expected {
            // Damage to this member is no reason to stop the others, which can repair it.
            let store = self.state()?.store.clone();
            spawn_blocking(move || store.check_records(revision)).await??;
            let what = format!("at revision {revision}, etcd has the hash {expected}, but the copy has {hash}");
            return Err(self.stop(&what).await);
        }
        let millis = self.core.unix_millis();
        Ok(self.propose(Step::EqualHash(EqualHash { revision, hash, millis, completes_copy })).await?)
    }
}
