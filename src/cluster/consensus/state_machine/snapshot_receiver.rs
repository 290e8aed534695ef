//! Receives the snapshot of a leader.
//!
//! The follower verifies and collects the records while they arrive. It checks the hash, opens the file and builds the key
//! index before it passes the file to the Raft library, because the library handles no other request during an
//! installation.

use std::{io, sync::Arc, time::Duration};

use bytes::Bytes;
use prost::Message as _;
use tokio::time::Instant;

use super::snapshot::{CHUNK_WAIT_MAX, IncomingName, LARGE_CHUNK_BYTES, ReceivedSnapshot, Snapshot, SnapshotData};
use crate::{
    base::{
        compression::Decompressor,
        proto::peerpb::{PackedChunk, SnapshotChunk},
        sha256::Sha256,
    },
    cluster::consensus::types::snapshot_meta,
    store::{
        apply::SnapshotRecords,
        disk::{self, Disk, File, OpenMode},
        mvcc::{ArrivingKeys, Store, buckets},
        space::Lack,
    },
};

/// Interval of progress messages in the log.
const PROGRESS_LOG_INTERVAL: Duration = Duration::from_secs(5);

/// Receives one snapshot at a time. A new transfer replaces an incomplete one.
pub(super) struct SnapshotReceiver {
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
    decompressor: Decompressor,
    /// `None` if the file must be read after the transfer.
    keys: Option<ArrivingKeys>,
    /// Time of the last progress message.
    reported_at: Option<Instant>,
}

impl Transfer {
    /// Returns the part of the file in the next chunk, and the leaves of bucket `key` that begin in it.
    fn unpack(&mut self, data: &Bytes) -> io::Result<(Bytes, Vec<u64>)> {
        let PackedChunk { data, is_compressed, leaves } = PackedChunk::decode(data.clone())?;
        let part = if is_compressed { self.decompressor.decompress(&data, LARGE_CHUNK_BYTES)?.into() } else { data };
        Ok((part, leaves))
    }

    fn report_progress(&mut self, total_bytes: u64) {
        if self.reported_at.is_none_or(|at| at.elapsed() >= PROGRESS_LOG_INTERVAL) {
            self.reported_at = Some(Instant::now());
            let percent = self.received_bytes.saturating_mul(100) / total_bytes.max(1);
            tracing::info!(percent, received_bytes = self.received_bytes, total_bytes, "receiving a snapshot");
        }
    }
}

impl SnapshotReceiver {
    pub(super) fn new(disk: Arc<dyn Disk>, store: Store) -> SnapshotReceiver {
        SnapshotReceiver { disk, store, transfer: None, refused_at_bytes: 0 }
    }

    /// Stores a chunk, and returns the snapshot if it is complete. Waits for the disk. An error ends the transfer.
    pub(super) fn receive(&mut self, chunk: &SnapshotChunk) -> io::Result<Option<Snapshot>> {
        let mut transfer = match self.transfer.take().filter(|transfer| transfer.id == chunk.transfer_id) {
            Some(transfer) => transfer,
            None if chunk.offset == 0 => self.begin(chunk)?,
            None => return Err(io::Error::other("the follower no longer has the earlier chunks")),
        };
        // A repeated chunk has a lower offset. The hash detects a missing chunk.
        if chunk.offset == transfer.received_bytes {
            let (part, leaves) = transfer.unpack(&chunk.data)?;
            let appended = transfer.pacer.append(&*transfer.file, &part);
            appended.map_err(|error| self.refuse(error, chunk, transfer.received_bytes, transfer.received_bytes))?;
            transfer.sha256.update(&chunk.data);
            transfer.keys = transfer.keys.take().and_then(|keys| keys.read(&part, &leaves));
            transfer.received_bytes += part.len() as u64;
            transfer.report_progress(chunk.total_bytes);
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
        let loaded = self.load(transfer.name, transfer.keys);
        let snapshot = loaded.map_err(|error| self.refuse(error, chunk, chunk.total_bytes, chunk.total_bytes))?;
        // The installation would overwrite a file that is not this member's.
        self.store.file_absence().map_or(Ok(Some(snapshot)), |absence| Err(io::Error::other(absence)))
    }

    pub(super) fn has_transfer(&self) -> bool {
        self.transfer.is_some()
    }

    /// Removes a transfer that its leader has given up. Dropping the result deletes the file.
    pub(super) fn take_abandoned(&mut self) -> Option<impl Send + use<>> {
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
            decompressor: Decompressor::default(),
            keys: Some(ArrivingKeys::new(self.store.memory())),
            reported_at: None,
        })
    }

    fn load(&self, name: IncomingName, keys: Option<ArrivingKeys>) -> io::Result<Snapshot> {
        let started = Instant::now();
        let mut file = self.store.open_replacement(&*self.disk, &name.path, keys).map_err(io::Error::other)?;
        tracing::info!(is_read_again = file.is_read_again, took = ?started.elapsed(), "verified the snapshot");
        file.allocate_reserve(self.store.space().data(|data| data.reserve_bytes()))?;
        let meta = snapshot_meta(&file.bucket_pairs(buckets::META).map_err(io::Error::other)?, file.position())?;
        let records = SnapshotRecords::read(&mut file).map_err(io::Error::other)?;
        Ok(Snapshot { meta, snapshot: SnapshotData::Received(Box::new(ReceivedSnapshot { name, file, records })) })
    }
}
