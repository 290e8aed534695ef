//! Counts the streams that h2 remembers after it has reset them.
//!
//! h2 resets a stream whose request is refused before its body has ended, or is malformed. It keeps the stream in its
//! table for five seconds, and the table never shrinks. hyper neither limits nor reports these streams, so this module
//! finds their frames in the output of the connection.

use std::time::{Duration, Instant};

/// Time for which h2 remembers a stream that it has reset.
const REMEMBERED_TIME: Duration = Duration::from_secs(5);
/// h2 remembers this many streams for each stream that a client may have open.
const REMEMBERED_PER_ALLOWED_STREAM: u64 = 2;
/// The header of a frame has three bytes for the length, one for the type, and five more (RFC 9113, section 4.1).
const FRAME_HEADER_BYTES: usize = 9;
const RST_STREAM: u8 = 3;

#[derive(Debug)]
pub(crate) struct ResetCounter {
    remembered_max: u64,
    header: [u8; FRAME_HEADER_BYTES],
    /// Bytes of `header` that are written.
    header_bytes: usize,
    /// Bytes of the current frame's payload that are not written yet.
    payload_bytes: usize,
    /// Start of the current period of [`REMEMBERED_TIME`].
    period_began: Instant,
    /// Resets in the previous period, and in the current one.
    resets: [u64; 2],
}

impl ResetCounter {
    pub(crate) fn new(streams_max: u32) -> ResetCounter {
        ResetCounter {
            remembered_max: u64::from(streams_max) * REMEMBERED_PER_ALLOWED_STREAM,
            header: [0; FRAME_HEADER_BYTES],
            header_bytes: 0,
            payload_bytes: 0,
            period_began: Instant::now(),
            resets: [0; 2],
        }
    }

    /// Reads the next bytes of the output. If they contain a reset, returns the most streams that h2 can remember now.
    pub(crate) fn observe(&mut self, mut written: &[u8]) -> Option<u64> {
        let mut resets = 0;
        loop {
            let skipped_bytes = self.payload_bytes.min(written.len());
            self.payload_bytes -= skipped_bytes;
            let missing = &mut self.header[self.header_bytes..];
            let rest = &written[skipped_bytes..];
            let (part, rest) = rest.split_at(missing.len().min(rest.len()));
            missing[..part.len()].copy_from_slice(part);
            self.header_bytes += part.len();
            if self.header_bytes < FRAME_HEADER_BYTES {
                return (resets > 0).then(|| self.add(resets, Instant::now()));
            }
            let [high, middle, low, kind, ..] = self.header;
            self.payload_bytes = u32::from_be_bytes([0, high, middle, low]) as usize;
            self.header_bytes = 0;
            resets += u64::from(kind == RST_STREAM);
            written = rest;
        }
    }

    fn add(&mut self, resets: u64, now: Instant) -> u64 {
        let age = now.saturating_duration_since(self.period_began);
        if age >= REMEMBERED_TIME {
            let previous = if age < 2 * REMEMBERED_TIME { self.resets[1] } else { 0 };
            (self.period_began, self.resets) = (now, [previous, 0]);
        }
        self.resets[1] += resets;
        self.resets.iter().sum::<u64>().min(self.remembered_max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frame(kind: u8, payload: &[u8]) -> Vec<u8> {
        [&(payload.len() as u32).to_be_bytes()[1..], &[kind, 0, 0, 0, 0, 1], payload].concat()
    }

    #[test]
    fn finds_each_reset_however_the_output_is_divided() {
        let reset = frame(RST_STREAM, &[0; 4]);
        let output = [frame(4, &[]), reset.clone(), frame(0, &reset.repeat(30)), reset.clone(), reset].concat();
        for piece_bytes in 1..=output.len() {
            let mut counter = ResetCounter::new(100);
            let remembered = output.chunks(piece_bytes).filter_map(|piece| counter.observe(piece)).max();
            assert_eq!(remembered, Some(3), "in pieces of {piece_bytes} bytes");
        }
    }

    #[test]
    fn rare_resets_do_not_add_up_and_many_reach_the_limit_of_h2() {
        let (mut counter, began) = (ResetCounter::new(100), Instant::now());
        let rare = (0..1_000).map(|second| counter.add(1, began + Duration::from_secs(second))).max();
        assert!(rare.is_some_and(|most| (5..=11).contains(&most)), "{rare:?}");
        assert_eq!(counter.add(5_000, began + Duration::from_secs(1_000)), 200);
    }
}
