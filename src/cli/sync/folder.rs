//! A copy of the folder in memory, and the requests that keep it current.
//!
//! The whole folder is read on each new connection, so neither a compaction nor a restore can leave old keys.

use std::time::Duration;

use tokio::time;

use super::{files::Keys, origin::Origin};
use crate::{
    base::proto::etcdserverpb::RangeRequest,
    cli::{
        client::{
            Change, Changes, Client, ClientError, Update, WatchConnection, WatchError, despite_outage, watch_request,
        },
        keys::{Pages, Target},
    },
    store::members::LINEAGE_HEADER,
};

/// The folder at one revision.
#[derive(Debug, Default)]
pub(super) struct Folder {
    pub(super) keys: Keys,
    pub(super) cluster_id: u64,
    lineage: Option<u64>,
    pub(super) revision: i64,
    /// Revision at which the oldest key of the last read was created.
    created_revision: i64,
    /// True if the folder is empty, and nothing proves that the keys of the files were deleted.
    pub(super) is_missing: bool,
}

impl Folder {
    /// Applies the changes that the last read does not contain.
    pub(super) fn apply(&mut self, changes: Vec<Change>) {
        let known = self.revision;
        for Change { is_deletion, entry } in changes.into_iter().filter(|change| change.entry.mod_revision > known) {
            (self.revision, self.is_missing) = (entry.mod_revision, false);
            if is_deletion {
                self.keys.remove(&entry.key);
            } else {
                self.keys.insert(entry.key, entry.value);
            }
        }
    }

    pub(super) fn origin(&self) -> Origin {
        Origin { cluster_id: Some(self.cluster_id), lineage: self.lineage, revision: self.revision, is_lost: false }
    }

    /// Returns true if the folder had a key at the revision of `origin`. After a restore, equal files need a new one.
    pub(super) fn confirms(&self, origin: Origin) -> bool {
        origin.may_precede(self.cluster_id, self.revision)
            && origin.lineage == self.lineage
            && self.created_revision <= origin.revision
    }
}

pub(super) enum Event {
    Read(Folder),
    Changed(Vec<Change>),
}

pub(super) struct Reader<'a> {
    pub(super) client: &'a Client,
    pub(super) target: &'a Target,
    /// Time for which each request waits for the store.
    pub(super) patience: Duration,
}

impl Reader<'_> {
    pub(super) async fn log_in(&self) -> Result<(), ClientError> {
        self.repeat(async || self.client.authenticate().await).await
    }

    /// Waits for the next event. `protected` returns the origin of the files, unless an empty folder needs no proof.
    pub(super) async fn next(
        &self,
        changes: &mut Changes<'_>,
        protected: &dyn Fn() -> Option<Origin>,
    ) -> Result<Event, ClientError> {
        loop {
            match changes.next().await? {
                Update::Connected => return Ok(Event::Read(self.read(protected).await?)),
                Update::Changed(changes) => return Ok(Event::Changed(changes)),
                Update::Gap { .. } => tracing::warn!("a compaction has overtaken the watch, reading the folder again"),
            }
        }
    }

    /// Reads the folder at the current revision.
    pub(super) async fn read(&self, protected: &dyn Fn() -> Option<Origin>) -> Result<Folder, ClientError> {
        let mut folder = loop {
            match self.read_keys().await {
                Err(error) if error.has_lost_revision() => {}
                read => break read?,
            }
        };
        if let Some(origin) = protected().filter(|_| folder.keys.is_empty()) {
            folder.is_missing = !self.has_deleted(&folder, origin).await?;
        }
        Ok(folder)
    }

    async fn read_keys(&self) -> Result<Folder, ClientError> {
        let lineage = self.repeat(async || self.read_lineage().await).await?;
        let (mut pages, mut keys, mut created) = (Pages::new(self.client, self.target, 0, false), Keys::new(), None);
        while let Some(entries) = self.repeat(async || pages.next().await).await? {
            created = entries.iter().map(|entry| entry.create_revision).chain(created).min();
            keys.extend(entries.into_iter().map(|entry| (entry.key, entry.value)));
        }
        let (cluster_id, revision) = (pages.cluster_id(), pages.revision());
        Ok(Folder { keys, cluster_id, lineage, revision, created_revision: created.unwrap_or(0), is_missing: false })
    }

    async fn read_lineage(&self) -> Result<Option<u64>, ClientError> {
        match self.client.open_get("/revision?stale").await {
            Ok(response) => Ok(response.headers().get(LINEAGE_HEADER).and_then(|id| id.to_str().ok()?.parse().ok())),
            // The path is unknown to etcd, and can be turned off.
            Err(ClientError::Refused { status: 400..500, .. }) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Returns true if a store whose folder is empty has once had the keys of the files.
    async fn has_deleted(&self, folder: &Folder, origin: Origin) -> Result<bool, ClientError> {
        if !origin.may_precede(folder.cluster_id, folder.revision) {
            return Ok(false);
        }
        let past = RangeRequest { revision: origin.revision, count_only: true, ..self.target.request() };
        match self.repeat(async || self.client.range(&past).await).await {
            Ok(response) => Ok(response.count > 0),
            // After a compaction, only the ID, the lineage, the revision and the jumps remain of a history.
            Err(error) if error.is_compacted() && origin.lineage.is_none_or(|own| Some(own) == folder.lineage) => {
                self.repeat(async || self.is_compacted(origin.revision).await).await
            }
            Err(error) if error.has_lost_revision() => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Returns true if the store has compacted a revision, and false if it has never had it. A read refuses both alike,
    /// but a watch names the reason.
    async fn is_compacted(&self, revision: i64) -> Result<bool, ClientError> {
        let mut stream = WatchConnection::open(self.client, &[watch_request(self.target.range(), revision)]).await?;
        loop {
            match stream.next().await {
                Ok(Some(response)) if response.created => {}
                Err(WatchError::Compacted(_)) => return Ok(true),
                Err(WatchError::Skipped { .. }) => return Ok(false),
                Err(WatchError::Client(error)) => return Err(error),
                // A member that lags has not applied the compaction yet.
                Ok(_) => return Err(ClientError::Socket("the watch has not confirmed the compaction".into())),
            }
        }
    }

    async fn repeat<T>(&self, request: impl AsyncFnMut() -> Result<T, ClientError>) -> Result<T, ClientError> {
        let response = time::timeout(self.patience, despite_outage(self.client, request)).await;
        response.map_err(|_| self.client.timed_out(self.patience))?
    }
}
