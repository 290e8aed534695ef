//! Requests for the folder of the markers.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::{FutureExt as _, TryStreamExt as _};
use object_store::{ObjectStoreExt as _, path::Path};
use tokio::time::Instant;

use super::{Bucket, DELETED_OBJECTS_MAX};
use crate::{
    features::backup::{
        BackupError, Timeline,
        marker::{MARKERS_FOLDER, Marker, MarkerName},
    },
    net::with_causes,
};

/// Number of the newest markers that a list always has. They fit into one response of S3.
const LISTED_MARKERS_MIN: usize = 900;
/// Maximum number of kept names of one timeline. Only a bucket that refuses deletes has more.
const TIMELINE_MARKERS_MAX: usize = 2_000;
/// Number of files after which a list ends: those of several years.
const LISTED_FILES_MAX: usize = 10_000_000;
const MARKER_BYTES_MAX: u64 = 64 << 10;

impl Bucket {
    /// Returns the newest names in order, at least back to those of `wanted`, and true if no timeline is left out.
    pub(in super::super) async fn markers(&self, wanted: &[Timeline]) -> Result<(Vec<MarkerName>, bool), BackupError> {
        let mut files = self.store.list(Some(&self.folder.clone().join(MARKERS_FOLDER)));
        let (mut names, mut is_complete) = (BTreeMap::<Timeline, BTreeSet<MarkerName>>::new(), false);
        for count in 0..LISTED_FILES_MAX {
            // A directory lists its files in any order.
            if count >= LISTED_MARKERS_MIN
                && self.directory.is_none()
                && wanted.iter().all(|timeline| names.contains_key(timeline))
            {
                break;
            }
            let Some(file) = self.request("list", 0, files.try_next()).await? else {
                is_complete = true;
                break;
            };
            let name = file.location.filename().and_then(MarkerName::parse);
            if let Some(name) = name.filter(|name| self.path_of_marker(name) == file.location) {
                let own = names.entry(name.timeline).or_default();
                if own.insert(name) && own.len() > TIMELINE_MARKERS_MAX {
                    own.pop_first();
                }
            }
        }
        Ok((names.into_values().flatten().collect(), is_complete))
    }

    /// Returns `None` for a damaged marker.
    pub(in super::super) async fn marker(&self, name: &MarkerName) -> Result<Option<Marker>, BackupError> {
        let response = match self.request("read from", 0, self.store.get(&self.path_of_marker(name)).map(Ok)).await? {
            Err(object_store::Error::PermissionDenied { .. }) => {
                return Err(BackupError::Denied { url: format!("{}/{MARKERS_FOLDER}", self.url) });
            }
            result => result.map_err(|error| self.failure("read from", with_causes(&error)))?,
        };
        if response.meta.size > MARKER_BYTES_MAX {
            return Ok(None);
        }
        let json = self.request("read from", 0, response.bytes()).await?;
        let marker = serde_json::from_slice::<Marker>(&json).ok();
        Ok(marker.filter(|marker| name.sum == u64::from(crc32c::crc32c(&json)) && marker.spans.is_valid()))
    }

    /// Returns the name with the checksum.
    pub(in super::super) async fn put_marker(
        &self,
        name: MarkerName,
        marker: &Marker,
    ) -> Result<MarkerName, BackupError> {
        let json = serde_json::to_vec(marker).map_err(|error| self.failure("upload to", error.to_string()))?;
        let (name, sent) = (MarkerName { sum: crc32c::crc32c(&json).into(), ..name }, Instant::now());
        let path = self.path_of_marker(&name);
        self.put_at(&path, json.into()).await?;
        if self.directory.is_some() {
            let written = self.request("read from", 0, self.store.head(&path)).await?.last_modified;
            self.clock.record(written.timestamp_millis(), sent);
        }
        Ok(name)
    }

    pub(in super::super) async fn delete_markers(&self, names: &[MarkerName]) -> Result<(), BackupError> {
        for group in names.chunks(DELETED_OBJECTS_MAX) {
            self.delete(group.iter().map(|name| self.path_of_marker(name)).collect()).await?;
        }
        Ok(())
    }

    pub(in super::super) fn url_of_marker(&self, name: &MarkerName) -> String {
        format!("{}/{MARKERS_FOLDER}/{}", self.url, name.text())
    }

    fn path_of_marker(&self, name: &MarkerName) -> Path {
        self.folder.clone().join(MARKERS_FOLDER).join(name.text())
    }
}
