//! Writes much data beside a log.
//!
//! A volume serves its requests in order, so the sync of the log waits for all data that was handed to the volume
//! before it. Large writes therefore go out in portions, each of which takes the volume only a short time.

use std::{
    io,
    time::{Duration, Instant},
};

use super::File;

/// Size of a transfer that takes a volume about as long as a separate request, in bytes.
const REQUEST_BYTES: usize = 128 << 10;
/// Cost of the smallest and of the largest portion, in bytes. Smaller portions would leave a volume idle between them.
const PORTION_BYTES_MIN: usize = 8 * REQUEST_BYTES;
const PORTION_BYTES_MAX: usize = 4_096 * REQUEST_BYTES;
/// Portions grow while they take less than this time. They grow slowly, because volumes allow short bursts.
const PORTION_TIME_MIN: Duration = Duration::from_millis(8);
/// Portions halve if they take longer than this time.
const PORTION_TIME_MAX: Duration = Duration::from_millis(24);
const PIECE_BYTES_MAX: usize = 1 << 20;

/// Paces the writes of one commit or one new file. It begins with small portions, because a burst may have ended.
#[derive(Debug)]
pub(crate) struct Pacer {
    portion_bytes: usize,
    /// Cost of the writes that the volume has not received yet, in bytes.
    unsent_bytes: usize,
    /// End of the last write.
    pub(crate) end: u64,
}

impl Default for Pacer {
    fn default() -> Pacer {
        Pacer { portion_bytes: PORTION_BYTES_MIN, unsent_bytes: 0, end: 0 }
    }
}

impl Pacer {
    /// Writes to the file. The caller syncs it at the end. An error is as fatal as that of a sync.
    pub(crate) fn write(&mut self, file: &dyn File, bytes: &[u8], mut offset: u64) -> io::Result<()> {
        for piece in bytes.chunks(PIECE_BYTES_MAX) {
            if self.unsent_bytes >= self.portion_bytes {
                let began = Instant::now();
                file.write_back()?;
                self.adapt(began.elapsed());
            }
            file.write_all_at(piece, offset)?;
            self.unsent_bytes += if offset == self.end { piece.len() } else { piece.len().max(REQUEST_BYTES) };
            offset += piece.len() as u64;
            self.end = offset;
        }
        Ok(())
    }

    /// Like [`Pacer::write`], for the next part of a new file. The disk works while the caller prepares another part.
    pub(crate) fn append(&mut self, file: &dyn File, bytes: &[u8]) -> io::Result<()> {
        let start = self.end;
        self.write(file, bytes, start)?;
        let [from, to] = [start, self.end].map(|at| at - at % PIECE_BYTES_MAX as u64);
        if from < to {
            // Linux starts to write dirty pages for this advice, and keeps them. A later sync reports any failure.
            #[cfg(target_os = "linux")]
            let _ = rustix::io::retry_on_intr(|| {
                rustix::fs::fadvise(
                    file.descriptor(),
                    from,
                    std::num::NonZero::new(to - from),
                    rustix::fs::Advice::DontNeed,
                )
            });
        }
        Ok(())
    }

    fn adapt(&mut self, took: Duration) {
        let next = match took {
            _ if took < PORTION_TIME_MIN => self.portion_bytes + self.portion_bytes / 4,
            _ if took > PORTION_TIME_MAX => self.portion_bytes.min(self.unsent_bytes) / 2,
            _ => self.portion_bytes,
        };
        (self.portion_bytes, self.unsent_bytes) = (next.clamp(PORTION_BYTES_MIN, PORTION_BYTES_MAX), 0);
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;
    use crate::store::disk::{Disk as _, OpenMode, RealDisk};

    #[test]
    fn portions_follow_the_speed_of_the_disk() {
        let mut pacer = Pacer::default();
        let mut requests_after = |request_micros: u64| {
            for _ in 0..100 {
                pacer.unsent_bytes = pacer.portion_bytes;
                pacer.adapt(Duration::from_micros(request_micros * (pacer.portion_bytes / REQUEST_BYTES) as u64));
            }
            pacer.portion_bytes / REQUEST_BYTES
        };
        let [fastest, fast, medium, slow] = [1, 10, 333, 2_000].map(&mut requests_after);
        assert_eq!([fastest, slow], [4_096, 8]);
        assert!((800..=2_400).contains(&fast) && (24..=72).contains(&medium), "{fast}, {medium}");
    }

    #[test]
    fn scattered_pages_cost_a_request_each_and_adjacent_ones_their_size() {
        let dir = tempfile::tempdir().unwrap();
        let file = RealDisk.open(&dir.path().join("file"), OpenMode::CreateNew).unwrap();
        for (distance, unsent_bytes) in [(1, REQUEST_BYTES + 8 * 4_096), (2, REQUEST_BYTES)] {
            let mut pacer = Pacer::default();
            (1..=9).for_each(|page| pacer.write(&*file, &[7; 4_096], page * distance * 4_096).unwrap());
            assert_eq!(pacer.unsent_bytes, unsent_bytes);
        }
    }
}
