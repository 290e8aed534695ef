//! The chunks of a snapshot that wait for the disk.
//!
//! The follower acknowledges a chunk when it is queued, so that the next one travels while this one is stored. An error
//! of the disk therefore answers a later chunk. The last chunk is answered only after all work has ended.

use std::{collections::VecDeque, io, sync::Arc};

use futures_util::{FutureExt as _, future::BoxFuture};

use super::{disk_thread::DiskThread, snapshot::Snapshot, snapshot_receiver::SnapshotReceiver};
use crate::{
    base::{proto::peerpb::SnapshotChunk, sync::Mutex},
    store::{disk::Disk, mvcc::Store},
};

/// Maximum number of chunks that are acknowledged and not stored. They bridge the pauses of a paced write.
const QUEUED_CHUNKS_MAX: usize = 4;

pub(in crate::cluster::consensus) struct SnapshotQueue {
    /// Only the disk thread waits for this lock.
    receiver: Arc<Mutex<SnapshotReceiver>>,
    queued: VecDeque<QueuedChunk>,
}

struct QueuedChunk {
    transfer_id: u64,
    stored: BoxFuture<'static, io::Result<()>>,
}

impl SnapshotQueue {
    pub(in crate::cluster::consensus) fn new(disk: Arc<dyn Disk>, store: Store) -> SnapshotQueue {
        SnapshotQueue { receiver: Arc::new(Mutex::new(SnapshotReceiver::new(disk, store))), queued: VecDeque::new() }
    }

    /// Queues a chunk, and returns the snapshot if it is complete. An error ends the transfer.
    pub(in crate::cluster::consensus) async fn receive(
        &mut self,
        thread: &DiskThread,
        chunk: SnapshotChunk,
    ) -> io::Result<Option<Snapshot>> {
        // The leader reads its file only if the follower has space for it, which the empty first chunk asks.
        let is_awaited = chunk.data.is_empty() || !chunk.sha256.is_empty();
        let (transfer_id, receiver) = (chunk.transfer_id, Arc::clone(&self.receiver));
        self.collect(transfer_id, if is_awaited { 0 } else { QUEUED_CHUNKS_MAX - 1 }).await?;
        let received = thread.run(move || receiver.lock().receive(&chunk));
        if is_awaited {
            return received.await;
        }
        self.queued.push_back(QueuedChunk { transfer_id, stored: received.map(|result| result.map(drop)).boxed() });
        self.collect(transfer_id, QUEUED_CHUNKS_MAX).await.map(|()| None)
    }

    /// Removes the stored chunks, and waits until at most `left_max` remain. Returns the first error of this transfer.
    async fn collect(&mut self, transfer_id: u64, left_max: usize) -> io::Result<()> {
        loop {
            let must_wait = self.queued.len() > left_max;
            let Some(oldest) = self.queued.front_mut() else { return Ok(()) };
            let (is_own, stored) = (oldest.transfer_id == transfer_id, &mut oldest.stored);
            let result = if must_wait { Some(stored.await) } else { stored.now_or_never() };
            let Some(result) = result else { return Ok(()) };
            self.queued.pop_front();
            if is_own {
                result?;
            }
        }
    }

    pub(in crate::cluster::consensus) fn has_transfer(&self) -> bool {
        self.receiver.try_lock().is_none_or(|receiver| receiver.has_transfer())
    }

    /// Removes a transfer that its leader has given up. Dropping the result deletes the file.
    pub(in crate::cluster::consensus) fn take_abandoned(&self) -> Option<impl Send + use<>> {
        self.receiver.try_lock()?.take_abandoned()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use prost::Message as _;
    use tempfile::TempDir;

    use super::*;
    use crate::{
        base::{metrics::Metrics, proto::peerpb::PackedChunk, sha256::Sha256},
        store::{
            apply::{ReplicatedState, fixture::open_state},
            disk::{
                RealDisk,
                sim::{Call, EIO, Failure, Fault, SimDisk},
            },
        },
    };

    const PART_BYTES: usize = 4_096;

    struct Follower {
        queue: SnapshotQueue,
        thread: DiskThread,
        disk: SimDisk,
        state: ReplicatedState,
        _dir: TempDir,
    }

    impl Follower {
        /// Returns a follower that has accepted the transfer 1, and whose disk hangs.
        async fn with_hung_disk() -> Follower {
            let (dir, disk) = (tempfile::tempdir().unwrap(), SimDisk::default());
            let state = open_state(Arc::new(RealDisk), dir.path(), &Metrics::new());
            let queue = SnapshotQueue::new(Arc::new(disk.clone()), state.store.clone());
            let mut follower = Follower { queue, thread: DiskThread::start().unwrap(), disk, state, _dir: dir };
            follower.send(SnapshotChunk { transfer_id: 1, ..SnapshotChunk::default() }).await.unwrap();
            follower.disk.hold(Call::Write);
            follower
        }

        async fn send(&mut self, chunk: SnapshotChunk) -> io::Result<()> {
            self.queue.receive(&self.thread, chunk).await.map(drop)
        }
    }

    impl Drop for Follower {
        fn drop(&mut self) {
            self.disk.release();
            self.thread.wait_for_jobs();
            self.state.hub.close();
        }
    }

    fn chunk(transfer_id: u64, number: usize) -> SnapshotChunk {
        let data = PackedChunk { data: vec![0; PART_BYTES].into(), ..PackedChunk::default() }.encode_to_vec().into();
        SnapshotChunk { transfer_id, offset: (number * PART_BYTES) as u64, data, ..SnapshotChunk::default() }
    }

    #[tokio::test]
    async fn acknowledges_only_a_few_chunks_before_they_are_stored() {
        let mut follower = Follower::with_hung_disk().await;
        for number in 0..QUEUED_CHUNKS_MAX {
            follower.send(chunk(1, number)).now_or_never().unwrap().unwrap();
        }
        follower.disk.wait_for_calls(Call::Write, 1);
        for transfer_id in [1, 1, 2] {
            assert!(follower.send(chunk(transfer_id, QUEUED_CHUNKS_MAX)).now_or_never().is_none());
        }
        assert!(follower.queue.has_transfer() && follower.queue.take_abandoned().is_none());
        follower.disk.release();
        follower.send(chunk(1, QUEUED_CHUNKS_MAX)).await.unwrap();
        follower.thread.wait_for_jobs();
        assert_eq!(follower.disk.calls(Call::Write), QUEUED_CHUNKS_MAX + 1);
    }

    #[tokio::test]
    async fn an_error_of_the_disk_answers_a_later_chunk_but_no_later_transfer() {
        let last = SnapshotChunk { sha256: Sha256::new().finish().to_vec().into(), ..chunk(1, QUEUED_CHUNKS_MAX) };
        for next in [chunk(1, QUEUED_CHUNKS_MAX), last, chunk(2, 0)] {
            let mut follower = Follower::with_hung_disk().await;
            follower.disk.fail(Fault::after(0, &[Call::Write], Failure::Errno(EIO)));
            for number in 0..QUEUED_CHUNKS_MAX {
                follower.send(chunk(1, number)).await.unwrap();
            }
            follower.disk.release();
            let expected = if next.transfer_id == 1 { Err(Some(EIO)) } else { Ok(()) };
            assert_eq!(follower.send(next).await.map_err(|error| error.raw_os_error()), expected);
        }
    }
}
