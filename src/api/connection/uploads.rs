//! The requests of a connection whose bodies are still arriving.

use std::{
    sync::atomic::{AtomicUsize, Ordering},
    time::{Duration, Instant},
};

use crate::base::sync::Mutex;

/// Time without traffic after which an upload gives way to a new connection.
const SILENCE_MAX: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub(super) struct Uploads {
    count: AtomicUsize,
    /// The traffic of the connection in bytes, and the time of the first check that saw it.
    seen: Mutex<Option<(u64, Instant)>>,
}

/// An upload in progress. Dropping it ends the upload.
#[derive(Debug)]
pub(crate) struct Upload<'a>(&'a Uploads);

impl Uploads {
    pub(super) fn begin(&self) -> Upload<'_> {
        self.count.fetch_add(1, Ordering::Relaxed);
        Upload(self)
    }

    /// Returns true if an upload is in progress, and checks have seen the same traffic for [`SILENCE_MAX`].
    pub(super) fn is_stalled(&self, traffic_bytes: u64, now: Instant) -> bool {
        if self.count.load(Ordering::Relaxed) == 0 {
            return false;
        }
        let mut seen = self.seen.lock();
        seen.take_if(|(bytes, _)| *bytes != traffic_bytes);
        let (_, since) = seen.get_or_insert((traffic_bytes, now));
        now.saturating_duration_since(*since) >= SILENCE_MAX
    }
}

impl Drop for Upload<'_> {
    fn drop(&mut self) {
        self.0.count.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_upload_without_traffic_is_stalled() {
        let (uploads, began) = (Uploads::default(), Instant::now());
        let is_stalled = |bytes, secs| uploads.is_stalled(bytes, began + Duration::from_secs(secs));
        let upload = uploads.begin();
        let verdicts = [(1, 0), (2, 5), (3, 10), (3, 11), (3, 12)].map(|(bytes, secs)| is_stalled(bytes, secs));
        assert_eq!(verdicts, [false, false, false, false, true]);
        drop(upload);
        assert!(!is_stalled(3, 20));
    }
}
