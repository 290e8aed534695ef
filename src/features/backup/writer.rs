//! Uploads objects. The functions compress on the calling thread, so it must not serve clients.

use std::{io, time::Duration};

use object_store::MultipartUpload;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::{
    bucket::Bucket,
    changes,
    encoding::Encoder,
    error::BackupError,
    keys::Recipients,
    names::{Kind, Object, Timeline},
};
use crate::{
    base::{
        proto::backup::{Content, StateDigest, TablesRecord},
        sha256::Sha256,
    },
    store::mvcc::{Batch, FileSnapshot, Position},
};

/// Size of a part of a snapshot, in bytes. S3 requires 5 MiB.
const UPLOAD_PART_BYTES_MIN: usize = if cfg!(test) { 2 << 10 } else { 8 << 20 };
/// S3 allows 10,000 parts. The rest is for data that grows when it is compressed.
const UPLOAD_PARTS_MAX: u64 = 9_000;
const READ_STEP_BYTES: usize = 1 << 20;
const ABORT_WAIT_MAX: Duration = Duration::from_secs(1);

/// The writing side of a backup.
#[derive(Clone, Debug)]
pub(crate) struct Writer {
    pub(crate) bucket: Bucket,
    pub(crate) recipients: Recipients,
}

impl Writer {
    /// Uploads changes. Returns the new object.
    pub(crate) async fn upload_changes(
        &self,
        timeline: Timeline,
        mut batch: Batch,
        now_millis: u64,
    ) -> Result<Object, BackupError> {
        if batch.digest.is_some() {
            let mut record = Vec::new();
            Content::Tables(TablesRecord { digest: batch.digest, ..TablesRecord::default() }).append_to(&mut record);
            batch.records.push(record.into());
        }
        let bytes = batch.records.iter().map(|record| record.len() as u64).sum();
        let object = self.object(Kind::Changes, [batch.from, batch.to], bytes, now_millis);
        let data =
            changes::encode((timeline, &object), &batch.records, &self.recipients).map_err(|e| self.failed(&e))?;
        drop(batch);
        let stored_bytes = data.len() as u64;
        self.bucket.put(timeline, &object, data).await?;
        Ok(Object { stored_bytes, ..object })
    }

    /// Uploads a snapshot with its SHA-256. Returns the new object, or `None` if `stop` has ended the upload.
    pub(crate) async fn upload_snapshot(
        &self,
        timeline: Timeline,
        (snapshot, digest): (FileSnapshot, Option<StateDigest>),
        now_millis: u64,
        stop: &CancellationToken,
    ) -> Result<Option<Object>, BackupError> {
        if let Some(Err(error)) = stop.run_until_cancelled(self.bucket.remove_abandoned_uploads()).await {
            tracing::warn!(%error, "failed to remove abandoned uploads");
        }
        // The name comes from the snapshot itself, because the store has moved on.
        let (to, (revision, millis)) = snapshot.extent()?;
        let now_millis = now_millis.max(to.millis);
        let from = Position { index: 0, revision, millis: millis.unwrap_or(now_millis) };
        let bytes = snapshot.size_bytes() + Sha256::BYTES as u64;
        let (object, mut parts) = (self.object(Kind::Snapshot, [from, to], bytes, now_millis), None);
        let sent = stop.run_until_cancelled(self.send(timeline, &object, (snapshot, digest), &mut parts)).await;
        if let (None | Some(Err(_)), Some(mut parts)) = (&sent, parts) {
            // If this fails, only a rule of the bucket removes the parts.
            drop(timeout(ABORT_WAIT_MAX, parts.abort()).await);
        }
        Ok(sent
            .transpose()
            .inspect_err(|error| _ = self.bucket.adapt_to(error))?
            .map(|stored_bytes| Object { stored_bytes, ..object }))
    }

    /// Returns the number of bytes sent.
    async fn send(
        &self,
        timeline: Timeline,
        object: &Object,
        (snapshot, digest): (FileSnapshot, Option<StateDigest>),
        parts: &mut Option<Box<dyn MultipartUpload>>,
    ) -> Result<u64, BackupError> {
        let part_bytes = UPLOAD_PART_BYTES_MIN.max((object.bytes / UPLOAD_PARTS_MAX) as usize);
        let mut encoder = Encoder::new(&self.recipients).map_err(|error| self.failed(&error))?;
        let (mut chunk, mut sha256) = (vec![0; READ_STEP_BYTES.min(object.bytes as usize)], Sha256::new());
        let (mut offset, mut sent) = (0, 0);
        while offset < snapshot.size_bytes() {
            let length = snapshot.read(offset, &mut chunk)?;
            offset += length as u64;
            sha256.update(&chunk[..length]);
            encoder.write(&chunk[..length]).map_err(|error| self.failed(&error))?;
            while let Some(part) = encoder.take_part(part_bytes) {
                let upload = match parts {
                    Some(upload) => upload,
                    None => parts.insert(self.bucket.begin_parts(timeline, object).await?),
                };
                self.bucket.request("upload to", part_bytes, upload.put_part(part.into())).await?;
                self.bucket.sync_parts(timeline, object, part_bytes).await?;
                sent += part_bytes as u64;
            }
            // Lets `stop` take effect.
            tokio::task::yield_now().await;
        }
        drop(snapshot);
        let rest =
            encoder.write(&sha256.finish()).and_then(|()| encoder.finish(digest)).map_err(|e| self.failed(&e))?;
        sent += rest.len() as u64;
        let Some(upload) = parts else { return self.bucket.put(timeline, object, rest).await.map(|()| sent) };
        for part in rest.chunks(part_bytes) {
            self.bucket.request("upload to", part.len(), upload.put_part(part.to_vec().into())).await?;
        }
        // A server may copy the parts before it responds.
        self.bucket.request("upload to", part_bytes, upload.complete()).await?;
        Ok(sent)
    }

    fn object(&self, kind: Kind, [from, to]: [Position; 2], bytes: u64, created_millis: u64) -> Object {
        Object { kind, to, from, created_millis, bytes, recipients: self.recipients.hash(), stored_bytes: 0 }
    }

    fn failed(&self, error: &io::Error) -> BackupError {
        self.bucket.failure("encode an object for", error.to_string())
    }
}
