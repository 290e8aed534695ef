//! Snapshots of the backend file for clients: a stream of parts, followed by the SHA-256 of all parts.

use std::time::Instant;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};

use crate::{
    base::{
        error::ApiError,
        memory::{Charge, Use},
        proto::etcdserverpb::SnapshotResponse,
        sha256::Sha256,
        task::pool::run_blocking,
    },
    cluster::node::{Core, ResponseStream, WorkKind},
    store::mvcc::{FileSnapshot, MvccError, STORAGE_VERSION},
};

/// Size of a part in bytes, as in etcd.
const PART_BYTES: usize = 32 * 1024;
/// Number of parts that are read at a time if the memory suffices, on a thread that may wait for the disk.
const PARTS_AT_ONCE: u64 = 16;
/// Memory for the parts that a connection holds as text, in bytes.
const SENDING_BYTES: u64 = 4 * PART_BYTES as u64;

/// A snapshot in progress. It keeps one commit of the backend file unchanged until it is dropped.
struct Snapshot {
    file: FileSnapshot,
    sent_bytes: u64,
    sha256: Sha256,
    began: Instant,
    core: Core,
    ended: bool,
    memory: Charge,
}

/// Returns the responses for a snapshot. They are read a few parts at a time, and only on demand. Fails if the memory
/// does not hold another snapshot.
pub(super) fn responses(file: FileSnapshot, core: Core) -> Result<ResponseStream<SnapshotResponse>, ApiError> {
    if core.memory().available(Use::Streams) < SENDING_BYTES {
        return Err(ApiError::TooManyRequests);
    }
    let memory = core.memory().charge(Use::Streams, SENDING_BYTES);
    let (sent_bytes, sha256, began) = (0, Sha256::new(), Instant::now());
    let snapshot = Snapshot { file, sent_bytes, sha256, began, core, ended: false, memory };
    let groups = stream::try_unfold(snapshot, async |mut snapshot| {
        let (responses, rest) = run_blocking((), move || Ok((snapshot.read()?, snapshot))).await?;
        Ok::<_, ApiError>((!responses.is_empty()).then_some((stream::iter(responses.into_iter().map(Ok)), rest)))
    });
    Ok(groups.try_flatten().boxed())
}

impl Snapshot {
    /// Returns the next few responses, or none at the end of the snapshot.
    fn read(&mut self) -> Result<Vec<SnapshotResponse>, ApiError> {
        self.core.admit(WorkKind::Snapshot)?;
        let total_bytes = self.file.size_bytes();
        let mut responses = Vec::new();
        let parts_max = if self.core.memory().is_short() { 1 } else { PARTS_AT_ONCE };
        self.memory.resize(SENDING_BYTES + parts_max * PART_BYTES as u64);
        while !self.ended && (responses.len() as u64) < parts_max {
            let left = total_bytes - self.sent_bytes;
            let mut part = vec![0; usize::try_from(left).map_or(PART_BYTES, |left| left.min(PART_BYTES))];
            if part.is_empty() {
                part = self.sha256.finish().to_vec();
                self.core.metrics.backend_snapshot_duration.observe(self.began.elapsed().as_secs_f64());
                self.ended = true;
            } else {
                let read = self.file.read(self.sent_bytes, &mut part);
                let read = read.map_err(|error| match error {
                    ended @ MvccError::SnapshotEnded { .. } => ApiError::LimitExceeded(ended.to_string()),
                    error => ApiError::DataLoss(error.to_string()),
                })?;
                part.truncate(read);
                self.sha256.update(&part);
                self.sent_bytes += read as u64;
            }
            responses.push(SnapshotResponse {
                remaining_bytes: total_bytes - self.sent_bytes,
                blob: part.into(),
                version: STORAGE_VERSION.into(),
                ..Default::default()
            });
        }
        Ok(responses)
    }
}
