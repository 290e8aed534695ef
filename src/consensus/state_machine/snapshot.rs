//! Transfer of the backend file to a follower whose next log entries are purged.
//!
//! The leader sends one chunk at a time, and repeats it after a network error. Meanwhile, it reads the next chunk, and
//! the follower's disk writes the previous one. The follower checks the hash, opens the file and builds the key index
//! before it passes the file to the Raft library, because the library handles no other request during an installation.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use futures_util::future::try_join;
use tokio::time::{Instant, sleep};

use super::disk_thread::DiskThread;
use crate::{
    apply::SnapshotRecords,
    consensus::{
        network::{
            peers::{Peer, unexpected},
            wire,
        },
        types::{CommittedLeaderId, Membership, Vote, snapshot_meta},
    },
    disk::{self, Disk, File, OpenMode},
    mvcc::{FileSnapshot, Replacement, Store, buckets},
    proto::peerpb::{SnapshotChunk, snapshot_response::Outcome},
    sha256::Sha256,
    space::Lack,
};

/// Size of a chunk on a network that may be slow, in bytes.
const SMALL_CHUNK_BYTES: usize = 128 << 10;
const LARGE_CHUNK_BYTES: usize = 1 << 20;
/// After a chunk that took longer than this, later ones are small, because the follower drops a transfer if a chunk
/// takes a minute.
const SLOW_CHUNK_MIN: Duration = Duration::from_secs(5);
/// Time for which the leader waits for a chunk that does not advance, and for which it repeats a chunk that fails.
const CHUNK_WAIT_MAX: Duration = Duration::from_secs(30);
/// Time that the follower may take to check and install the file, without the time to read it.
const INSTALL_WAIT_MAX: Duration = Duration::from_secs(600);
/// Slowest rate at which a follower can check a file within its time limit.
const CHECKED_BYTES_PER_SECOND_MIN: u64 = 10 << 20;

pub(in crate::consensus) type Snapshot = openraft::Snapshot<CommittedLeaderId, Membership, SnapshotData>;

pub(in crate::consensus) enum SnapshotData {
    /// One commit of this member's backend file.
    Local(FileSnapshot),
    Received(Box<ReceivedSnapshot>),
}

/// A complete, checked and open snapshot.
pub(in crate::consensus) struct ReceivedSnapshot {
    pub(in crate::consensus) name: IncomingName,
    pub(in crate::consensus) file: Replacement,
    pub(in crate::consensus) records: SnapshotRecords,
}

/// Returns the last commit of the backend file.
pub(in crate::consensus) fn open(store: &Store) -> io::Result<Snapshot> {
    let file = store.snapshot().map_err(io::Error::other)?;
    let pairs = file.bucket_pairs(buckets::META).map_err(io::Error::other)?;
    let meta = snapshot_meta(&pairs, file.position().map_err(io::Error::other)?)?;
    Ok(Snapshot { meta, snapshot: SnapshotData::Local(file) })
}

/// Sends a snapshot, and returns the vote of the follower.
pub(in crate::consensus) async fn send(
    peer: &Peer,
    disk_thread: &DiskThread,
    vote: Vote,
    snapshot: Snapshot,
) -> io::Result<Vote> {
    let SnapshotData::Local(file) = snapshot.snapshot else { return Err(io::Error::other("not a local snapshot")) };
    if let Some(difference) = file.faults().difference() {
        return Err(io::Error::other(difference));
    }
    let (member, bytes, started) = (&peer.name, file.size_bytes(), Instant::now());
    let offer = SnapshotChunk {
        vote: Some(wire::write_vote(vote)),
        transfer_id: fastrand::u64(..),
        position: snapshot.meta.last_log_id.map(wire::write_position),
        total_bytes: bytes,
        ..SnapshotChunk::default()
    };
    // The first chunk is empty and is not repeated, so that an unreachable member does not keep the snapshot open.
    let response = peer.send_chunk(CHUNK_WAIT_MAX, offer.clone()).await.map_err(io::Error::other)?;
    let _keeps_log = peer.snapshot_transfers.token();
    tracing::info!(member, bytes, "sending a snapshot");
    let result =
        send_chunks(peer, disk_thread, ChunkReader { file, chunk: offer, sha256: Sha256::new() }, response.outcome)
            .await;
    match &result {
        Ok(_) => {
            peer.snapshots_sent.inc();
            tracing::info!(member, bytes, took = ?started.elapsed(), "sent a snapshot");
        }
        Err(error) => {
            peer.snapshots_failed.inc();
            tracing::warn!(member, %error, "failed to send a snapshot, will retry");
        }
    }
    result
}

async fn send_chunks(
    peer: &Peer,
    disk_thread: &DiskThread,
    mut reader: ChunkReader,
    mut outcome: Option<Outcome>,
) -> io::Result<Vote> {
    let (mut bytes, mut is_complete) = (SMALL_CHUNK_BYTES, false);
    reader = disk_thread.run(move || reader.advance(bytes)).await?;
    loop {
        match outcome {
            Some(Outcome::Stored(_)) if !is_complete => {}
            Some(Outcome::Finished(vote)) => return Ok(wire::read_vote(Some(vote))),
            Some(Outcome::Failed(reason)) => return Err(io::Error::other(reason)),
            _ => return Err(io::Error::other(unexpected())),
        }
        let (chunk, started) = (reader.chunk.clone(), Instant::now());
        is_complete = !chunk.sha256.is_empty();
        let next = disk_thread.run(move || if is_complete { Ok(reader) } else { reader.advance(bytes) });
        (reader, outcome) = try_join(next, deliver(peer, chunk)).await?;
        // A burst can make the first chunks fast on a slow network.
        let is_large = reader.chunk.offset >= LARGE_CHUNK_BYTES as u64 && started.elapsed() < SLOW_CHUNK_MIN;
        bytes = if is_large { LARGE_CHUNK_BYTES } else { SMALL_CHUNK_BYTES };
    }
}

/// Sends a chunk, and repeats it after a network error.
async fn deliver(peer: &Peer, chunk: SnapshotChunk) -> io::Result<Option<Outcome>> {
    let mut failed_at = None;
    loop {
        match peer.send_chunk(time_limit(&chunk), chunk.clone()).await {
            Ok(response) => return Ok(response.outcome),
            Err(error) if failed_at.get_or_insert_with(Instant::now).elapsed() >= CHUNK_WAIT_MAX => {
                return Err(io::Error::other(error));
            }
            Err(_) => sleep(peer.election_timeout / 4).await,
        }
    }
}

/// Returns the time for which the leader waits for the response to a chunk that the follower has received.
fn time_limit(chunk: &SnapshotChunk) -> Duration {
    if chunk.sha256.is_empty() {
        return CHUNK_WAIT_MAX;
    }
    INSTALL_WAIT_MAX + Duration::from_secs(chunk.total_bytes / CHECKED_BYTES_PER_SECOND_MIN)
}

struct ChunkReader {
    file: FileSnapshot,
    chunk: SnapshotChunk,
    sha256: Sha256,
}

impl ChunkReader {
    /// Replaces the chunk with the next one.
    fn advance(mut self, bytes: usize) -> io::Result<ChunkReader> {
        self.chunk.offset += self.chunk.data.len() as u64;
        let mut data = vec![0; bytes];
        let read = self.file.read(self.chunk.offset, &mut data).map_err(io::Error::other)?;
        data.truncate(read);
        self.sha256.update(&data);
        self.chunk.data = data.into();
        if read < bytes {
            self.chunk.sha256 = Bytes::copy_from_slice(&self.sha256.finish());
        }
        Ok(self)
    }
}

/// The temporary name of a snapshot. Dropping it removes the file, unless the file was renamed.
pub(in crate::consensus) struct IncomingName {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    db_path: PathBuf,
}

impl IncomingName {
    const PREFIX: &str = "incoming-";

    /// Durably renames the snapshot to the name of the backend file.
    pub(in crate::consensus) fn rename(self) -> io::Result<()> {
        disk::durable_rename(&*self.disk, &self.path, &self.db_path)
    }

    /// Removes the incomplete snapshots that a crash has left beside the backend file.
    pub(in crate::consensus) fn remove_all(disk: &dyn Disk, db_path: &Path) -> io::Result<()> {
        let is_incoming =
            |path: &&PathBuf| path.file_name().is_some_and(|name| name.to_string_lossy().starts_with(Self::PREFIX));
        disk.list(&db_path.with_file_name(""))?.iter().filter(is_incoming).try_for_each(|path| disk.remove(path))
    }
}

impl Drop for IncomingName {
    fn drop(&mut self) {
        if let Err(error) = self.disk.remove(&self.path)
            && error.kind() != io::ErrorKind::NotFound
        {
            tracing::warn!(path = %self.path.display(), %error, "failed to remove an unused snapshot");
        }
    }
}

/// Receives one snapshot at a time. A new transfer replaces an incomplete one.
pub(in crate::consensus) struct SnapshotReceiver {
    disk: Arc<dyn Disk>,
    store: Store,
    transfer: Option<Transfer>,
    /// Length at which the disk has refused the last snapshot, in bytes.
    refused_at_bytes: u64,
}

struct Transfer {
    id: u64,
    name: IncomingName,
    last_chunk_at: Instant,
    file: Box<dyn File>,
    pacer: disk::Pacer,
    received_bytes: u64,
    sha256: Sha256,
}

impl SnapshotReceiver {
    pub(in crate::consensus) fn new(disk: Arc<dyn Disk>, store: Store) -> SnapshotReceiver {
        SnapshotReceiver { disk, store, transfer: None, refused_at_bytes: 0 }
    }

    /// Stores a chunk, and returns the snapshot if it is complete. Waits for the disk. An error ends the transfer.
    pub(in crate::consensus) fn receive(&mut self, chunk: &SnapshotChunk) -> io::Result<Option<Snapshot>> {
        let mut transfer = match self.transfer.take().filter(|transfer| transfer.id == chunk.transfer_id) {
            Some(transfer) => transfer,
            None if chunk.offset == 0 => self.begin(chunk)?,
            None => return Err(io::Error::other("the follower no longer has the earlier chunks")),
        };
        // A repeated chunk has a lower offset. The hash detects a missing chunk.
        if chunk.offset == transfer.received_bytes {
            let appended = transfer.pacer.append(&*transfer.file, &chunk.data);
            appended.map_err(|error| self.refuse(error, chunk, transfer.received_bytes, transfer.received_bytes))?;
            transfer.sha256.update(&chunk.data);
            transfer.received_bytes += chunk.data.len() as u64;
            if transfer.received_bytes > self.refused_at_bytes {
                self.store.space().set_lack(None);
            }
        }
        if chunk.sha256.is_empty() {
            self.transfer = Some(Transfer { last_chunk_at: Instant::now(), ..transfer });
            return Ok(None);
        }
        if transfer.sha256.finish()[..] != chunk.sha256 {
            return Err(io::Error::other("the received snapshot has a wrong SHA-256"));
        }
        transfer.file.sync_data()?;
        let loaded = self.load(transfer.name);
        let snapshot = loaded.map_err(|error| self.refuse(error, chunk, chunk.total_bytes, chunk.total_bytes))?;
        // The installation would overwrite a file that is not this member's.
        self.store.file_absence().map_or(Ok(Some(snapshot)), |absence| Err(io::Error::other(absence)))
    }

    /// Removes a transfer that its leader has given up. Dropping the result deletes the file.
    pub(in crate::consensus) fn take_abandoned(&mut self) -> Option<impl Send + use<>> {
        self.transfer.take_if(|transfer| transfer.last_chunk_at.elapsed() > 2 * CHUNK_WAIT_MAX)
    }

    /// Returns the disk space for a snapshot and for the reserve in it, in bytes.
    fn needed_bytes(&self, chunk: &SnapshotChunk) -> u64 {
        // The eighth leaves space for the log, and for a reserve that grows with the data.
        let kept_bytes = (chunk.total_bytes / 8).max(self.store.space().data(|data| data.reserve_bytes()));
        chunk.total_bytes.saturating_add(kept_bytes)
    }

    /// Reports a full disk that had `free_bytes` for a snapshot, and failed after `received_bytes`. Returns the error.
    fn refuse(&mut self, error: io::Error, chunk: &SnapshotChunk, free_bytes: u64, received_bytes: u64) -> io::Error {
        if !disk::is_full(&error) {
            return error;
        }
        let needed_bytes = self.needed_bytes(chunk);
        let reason =
            format!("a snapshot of the leader needs {needed_bytes} bytes of disk space, {free_bytes} are free");
        let lack = Lack { bytes: needed_bytes.saturating_sub(free_bytes), reason: reason.clone(), is_for_log: false };
        self.store.space().set_lack(Some(lack));
        self.refused_at_bytes = received_bytes;
        io::Error::new(error.kind(), reason)
    }

    fn begin(&mut self, chunk: &SnapshotChunk) -> io::Result<Transfer> {
        let db_path = self.store.path().map_err(io::Error::other)?;
        let path = db_path.with_file_name(format!("{}{:016x}", IncomingName::PREFIX, chunk.transfer_id));
        let file = self.disk.open(&path, OpenMode::CreateNew)?;
        let name = IncomingName { disk: Arc::clone(&self.disk), path, db_path };
        let free_bytes = file.free_disk_bytes()?;
        if self.needed_bytes(chunk) > free_bytes {
            return Err(self.refuse(io::ErrorKind::StorageFull.into(), chunk, free_bytes, 0));
        }
        Ok(Transfer {
            id: chunk.transfer_id,
            name,
            last_chunk_at: Instant::now(),
            file,
            pacer: disk::Pacer::default(),
            received_bytes: 0,
            sha256: Sha256::new(),
        })
    }

    fn load(&self, name: IncomingName) -> io::Result<Snapshot> {
        let mut file = self.store.open_replacement(&*self.disk, &name.path).map_err(io::Error::other)?;
        file.allocate_reserve(self.store.space().data(|data| data.reserve_bytes()))?;
        let meta = snapshot_meta(&file.bucket_pairs(buckets::META).map_err(io::Error::other)?, file.position())?;
        let records = SnapshotRecords::read(&mut file).map_err(io::Error::other)?;
        Ok(Snapshot { meta, snapshot: SnapshotData::Received(Box::new(ReceivedSnapshot { name, file, records })) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_follower_has_time_to_check_a_large_file_on_a_slow_disk() {
        let chunk = SnapshotChunk { total_bytes: 32_000_000_000, ..SnapshotChunk::default() };
        assert_eq!(time_limit(&chunk), CHUNK_WAIT_MAX);
        let last = SnapshotChunk { sha256: Bytes::from_static(&[0; 32]), ..chunk };
        assert!(time_limit(&last).as_secs() > last.total_bytes / 20_000_000);
    }
}
