//! Sends a snapshot to a follower.
//!
//! The leader sends one chunk at a time, and repeats it after a network error. Meanwhile, it reads the next chunks. The
//! hash covers the chunks as they travel, and each compressed chunk has a checksum of its plain bytes.

use std::{collections::VecDeque, io, sync::Arc, time::Duration};

use bytes::Bytes;
use prost::Message as _;
use tokio::time::{Instant, sleep};

use super::{
    disk_thread::DiskThread,
    snapshot::{CHUNK_WAIT_MAX, LARGE_CHUNK_BYTES, Snapshot, SnapshotData},
    snapshot_compression::CompressionChoice,
};
use crate::{
    base::{
        compression::{self, Compressor},
        proto::peerpb::{PackedChunk, SnapshotChunk, snapshot_response::Outcome},
        sha256::Sha256,
        sync::Mutex,
    },
    cluster::consensus::{
        network::{
            peers::{Peer, unexpected},
            wire,
        },
        types::Vote,
    },
    store::{bolt::LeafPages, mvcc::FileSnapshot},
};

/// Size of a chunk on a network that may be slow, in bytes.
const SMALL_CHUNK_BYTES: usize = 128 << 10;
/// After a chunk that took longer than this, later ones are small, because the follower drops a transfer if a chunk
/// takes a minute.
const SLOW_CHUNK_MIN: Duration = Duration::from_secs(5);
/// Number of chunks that are read while an earlier one travels. With one, the reader would pause after each chunk.
const READ_AHEAD_CHUNKS: usize = 2;
/// Time that the follower may take to check and install the file, without the time to read it.
const INSTALL_WAIT_MAX: Duration = Duration::from_secs(600);
/// Slowest rate at which a follower can check a file within its time limit.
const CHECKED_BYTES_PER_SECOND_MIN: u64 = 10 << 20;

/// Sends a snapshot, and returns the vote of the follower.
pub(in crate::cluster::consensus) async fn send(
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
    let result = send_chunks(peer, disk_thread, (file, offer), response.outcome).await;
    match &result {
        Ok((_, sent_bytes)) => {
            peer.snapshots_sent.inc();
            tracing::info!(member, bytes, sent_bytes, took = ?started.elapsed(), "sent a snapshot");
        }
        Err(error) => {
            peer.snapshots_failed.inc();
            tracing::warn!(member, %error, "failed to send a snapshot, will retry");
        }
    }
    result.map(|(vote, _)| vote)
}

/// Sends the file. Returns the vote of the follower, and the size of the chunks after their compression.
async fn send_chunks(
    peer: &Peer,
    disk_thread: &DiskThread,
    (file, offer): (FileSnapshot, SnapshotChunk),
    mut outcome: Option<Outcome>,
) -> io::Result<(Vote, usize)> {
    let total_bytes = offer.total_bytes;
    let reader = Arc::new(Mutex::new(disk_thread.run(move || ChunkReader::new(file, offer)).await?));
    let read = |bytes: usize, compresses: bool| {
        let reader = Arc::clone(&reader);
        (bytes, compresses, disk_thread.run(move || reader.lock().next(bytes, compresses)))
    };
    let (mut choice, mut read_ahead, mut read_end) = (CompressionChoice::new(), VecDeque::new(), 0);
    let (mut next_bytes, mut sent_bytes, mut is_complete) = (SMALL_CHUNK_BYTES, 0, false);
    loop {
        match outcome {
            Some(Outcome::Stored(_)) if !is_complete => {}
            Some(Outcome::Finished(vote)) => return Ok((wire::read_vote(Some(vote)), sent_bytes)),
            Some(Outcome::Failed(reason)) => return Err(io::Error::other(reason)),
            _ => return Err(io::Error::other(unexpected())),
        }
        let started = Instant::now();
        while read_ahead.len() <= READ_AHEAD_CHUNKS && read_end <= total_bytes {
            read_ahead.push_back(read(next_bytes, choice.compresses()));
            read_end += next_bytes as u64;
        }
        let (bytes, compresses, chunk) =
            read_ahead.pop_front().expect("the last chunk reaches beyond the end of the file");
        let chunk = chunk.await?;
        let end = chunk.offset + bytes as u64;
        is_complete = !chunk.sha256.is_empty();
        sent_bytes += chunk.data.len();
        outcome = deliver(peer, chunk).await?;
        choice.record(compresses, bytes as u64, started.elapsed());
        // A burst can make the first chunks fast on a slow network.
        let is_large = end >= LARGE_CHUNK_BYTES as u64 && started.elapsed() < SLOW_CHUNK_MIN;
        next_bytes = if is_large { LARGE_CHUNK_BYTES } else { SMALL_CHUNK_BYTES };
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
    offer: SnapshotChunk,
    /// Position of the next chunk in the file.
    offset: u64,
    sha256: Sha256,
    leaves: LeafPages,
    compressor: Compressor,
}

impl ChunkReader {
    fn new(file: FileSnapshot, offer: SnapshotChunk) -> io::Result<ChunkReader> {
        let (leaves, compressor) = (file.key_leaves().map_err(io::Error::other)?, Compressor::default());
        Ok(ChunkReader { file, offer, offset: 0, sha256: Sha256::new(), leaves, compressor })
    }

    /// Returns the chunk with the next `bytes` of the file.
    fn next(&mut self, bytes: usize, compresses: bool) -> io::Result<SnapshotChunk> {
        let (offset, mut part) = (self.offset, vec![0; bytes]);
        let read = self.file.read(offset, &mut part).map_err(io::Error::other)?;
        part.truncate(read);
        let data = self.pack(part, compresses);
        self.offset += read as u64;
        self.sha256.update(&data);
        let sha256 = if read < bytes { Bytes::copy_from_slice(&self.sha256.finish()) } else { Bytes::new() };
        Ok(SnapshotChunk { offset, data, sha256, ..self.offer.clone() })
    }

    fn pack(&mut self, part: Vec<u8>, compresses: bool) -> Bytes {
        let leaves = self.leaves.within(self.offset, part.len() as u64);
        let frame = (compresses && compression::may_shrink(&part)).then(|| self.compressor.compress(&part)).flatten();
        let is_compressed = frame.is_some();
        PackedChunk { data: frame.unwrap_or(part).into(), is_compressed, leaves }.encode_to_vec().into()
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
