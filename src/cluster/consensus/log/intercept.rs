//! Lets a simulation decide when the records of the log are written.

use super::log_store::LogStore;
use crate::store::wal::{LogRecord, OnDurable};

impl LogStore {
    /// Returns a queue that receives all further writes.
    pub(in crate::cluster::consensus) fn intercept(
        &self,
    ) -> tokio::sync::mpsc::UnboundedReceiver<(Vec<LogRecord>, OnDurable)> {
        let (sender, writes) = tokio::sync::mpsc::unbounded_channel();
        self.shared.intercepted.get_or_init(|| sender);
        writes
    }

    /// Blocks until the log's thread has reserved space for the claims. Returns `None` if the log is closed.
    pub(in crate::cluster::consensus) fn reserve_intercepted(&self) -> Option<()> {
        let (sender, result) = std::sync::mpsc::channel();
        self.shared.wal.lock().as_ref()?.append(Vec::new(), Box::new(move |result| drop(sender.send(result))));
        result.recv().ok()?.ok().map(drop)
    }

    /// Writes intercepted records, and blocks until they are durable.
    pub(in crate::cluster::consensus) fn write_intercepted(&self, records: Vec<LogRecord>) {
        let (sender, result) = std::sync::mpsc::channel();
        let on_durable = Box::new(move |result| drop(sender.send(result)));
        self.shared.wal.lock().as_ref().expect("the log is open").append_inline(records, on_durable);
        result.recv().expect("the log calls every callback").expect("the disk works");
    }
}
