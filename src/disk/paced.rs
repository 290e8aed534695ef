//! Writes a large file beside a log. One sync of the whole file would stall the log for seconds, and a sync after each
//! write would leave the disk idle in between.

use std::io;

use super::File;

const WRITEBACK_INTERVAL_BYTES: u64 = 1 << 20;
const SYNC_INTERVAL_BYTES: u64 = 8 << 20;

/// Writes the next part of a file. The caller syncs after the last part.
pub(crate) fn write_paced(file: &dyn File, bytes: &[u8], offset: u64) -> io::Result<()> {
    let end = offset + bytes.len() as u64;
    if end / SYNC_INTERVAL_BYTES > offset / SYNC_INTERVAL_BYTES {
        file.sync_data()?;
    }
    file.write_all_at(bytes, offset)?;
    let [from, to] = [offset, end].map(|at| at - at % WRITEBACK_INTERVAL_BYTES);
    if from < to {
        // Linux starts to write dirty pages for this advice, and keeps them. A later sync reports any failure.
        #[cfg(target_os = "linux")]
        let _ = rustix::fs::fadvise(
            file.descriptor(),
            from,
            std::num::NonZero::new(to - from),
            rustix::fs::Advice::DontNeed,
        );
    }
    Ok(())
}
