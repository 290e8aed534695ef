//! Downloads a snapshot of etcd into the data dir, and reads it on other threads.

use std::{
    fs::{self, File, OpenOptions},
    io::{self, Write as _},
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use futures_util::TryStreamExt as _;
use tokio::{sync::MutexGuard, time::timeout};

use super::{
    Failure, Follower,
    proof::{Depth, KnownUsers},
    source::Session,
};
use crate::{
    base::{
        input::format_bytes,
        proto::{
            etcdserverpb::{SnapshotRequest, SnapshotResponse},
            revgatepb::ImportedUsers,
        },
        sha256::Sha256,
        task::pool::spawn_blocking,
    },
    store::{
        auth::stored_users,
        bolt::{self, Db},
        disk::{RealDisk, UnsyncedDisk},
        mvcc::{MvccError, SourceFile, buckets},
    },
};

/// Time without data after which a download is given up.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// Size of one write to the file, in bytes.
const WRITE_BYTES: usize = 1 << 20;
/// Disk space that a snapshot must leave free, and address space for its growth, in bytes.
const SPARE_BYTES: u64 = 256 << 20;

/// A downloaded snapshot. Its file is removed with this value.
pub(super) struct Snapshot<'a> {
    pub(super) file: SourceFile,
    pub(super) cluster_id: u64,
    /// True if its source has shown the revision of the copy, with the same keys.
    pub(super) is_proven: bool,
    /// The state of the copied users before the download.
    pub(super) known_users: KnownUsers,
    _path: Scratch<'a>,
}

/// The path of the file, which only one task may use at a time.
struct Scratch<'a>(MutexGuard<'a, PathBuf>);

impl Drop for Scratch<'_> {
    fn drop(&mut self) {
        // The next download, or the next start, removes a file that remains.
        drop(fs::remove_file(&*self.0));
    }
}

impl Snapshot<'_> {
    /// Reads the file on a thread that may wait for the disk.
    pub(super) async fn read<T: Send + 'static>(
        &self,
        read: impl FnOnce(&SourceFile) -> Result<T, MvccError> + Send + 'static,
    ) -> Result<T, Failure> {
        let file = self.file.clone();
        Ok(spawn_blocking(move || read(&file)).await?.map_err(|error| format!("snapshot of etcd: {error}"))?)
    }

    pub(super) async fn users(&self) -> Result<ImportedUsers, Failure> {
        let read = |file: &SourceFile| {
            Ok([file.pairs(buckets::AUTH)?, file.pairs(buckets::AUTH_USERS)?, file.pairs(buckets::AUTH_ROLES)?])
        };
        Ok(stored_users(&self.read(read).await?)?)
    }
}

impl<'a> Follower<'a> {
    /// Downloads a snapshot that contains all writes before this call.
    pub(super) async fn download(&self, session: &Session) -> Result<Snapshot<'a>, Failure> {
        let scratch = Scratch(self.link.snapshot_path.lock().await);
        let known_users = self.known_users().await?;
        // On the shared connection, the download would delay the calls of clients.
        let session = self.link.source.connect(session.url()).await?;
        let cluster_id = timeout(IDLE_TIMEOUT, session.header()).await??.cluster_id;
        if self.record().is_ok_and(|record| record.source_cluster_id != cluster_id) {
            return Err(format!("{} belongs to another cluster", session.url()).into());
        }
        let path = scratch.0.clone();
        let received = self.receive(&session, &path).await;
        let bytes =
            received.map_err(|error| format!("cannot download etcd's snapshot to {}: {error}", path.display()))?;
        let open = move || {
            let options = bolt::Options { map_bytes_max: bytes + SPARE_BYTES };
            SourceFile::new(Db::open(Arc::new(UnsyncedDisk(Arc::new(RealDisk))), &path, &options)?)
        };
        let file = spawn_blocking(open).await?.map_err(|error: MvccError| format!("snapshot of etcd: {error}"))?;
        let is_proven = self.prove(&session, Depth::Thorough).await?;
        Ok(Snapshot { file, cluster_id, is_proven, known_users, _path: scratch })
    }

    /// Writes the snapshot without its hash, after checking that. Returns its size in bytes.
    async fn receive(&self, session: &Session, path: &Path) -> Result<u64, Failure> {
        let open =
            session.open::<SnapshotResponse>("/etcdserverpb.Maintenance/Snapshot", vec![SnapshotRequest {}], false);
        let mut responses = timeout(IDLE_TIMEOUT, open).await??;
        // The last message holds the hash of all others, so each message waits for the next one.
        let mut held = responses.try_next().await?.ok_or("it is empty")?;
        let total_bytes = held.remaining_bytes.saturating_add(held.blob.len() as u64);
        if total_bytes.saturating_add(SPARE_BYTES) > self.state()?.store.measure_free_bytes() {
            return Err(format!("it has {}, and the disk has too little space", format_bytes(total_bytes)).into());
        }
        let (mut output, mut chunks, mut bytes, mut written) = (Output::create(path)?, Vec::new(), 0, 0);
        while let Some(next) = timeout(IDLE_TIMEOUT, responses.try_next()).await?? {
            let chunk = std::mem::replace(&mut held, next).blob;
            bytes += chunk.len() as u64;
            chunks.push(chunk);
            if bytes > total_bytes {
                return Err("it is longer than announced".into());
            }
            if bytes - written >= WRITE_BYTES as u64 {
                (output, written) = (output.write(std::mem::take(&mut chunks)).await?, bytes);
            }
        }
        if output.write(chunks).await?.hash.finish()[..] != held.blob[..] {
            return Err("it does not match its hash".into());
        }
        Ok(bytes)
    }
}

struct Output {
    file: File,
    hash: Sha256,
}

impl Output {
    fn create(path: &Path) -> io::Result<Output> {
        // A thread of an abandoned attempt may still have the old file mapped, so it must not be truncated.
        drop(fs::remove_file(path));
        Ok(Output {
            file: OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?,
            hash: Sha256::new(),
        })
    }

    async fn write(mut self, chunks: Vec<Bytes>) -> io::Result<Output> {
        let write = move || {
            chunks.iter().for_each(|chunk| self.hash.update(chunk));
            chunks.iter().try_for_each(|chunk| self.file.write_all(chunk)).map(|()| self)
        };
        spawn_blocking(write).await?
    }
}
