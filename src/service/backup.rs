//! The continuous backup of a member. Two tasks run on every member, and work on the leader.
//!
//! `changes` appends to the timeline. `snapshots` keeps it restorable, and deletes old objects. Neither keeps state
//! outside the bucket, so any leader can continue. Objects contain only committed entries, so the late upload of a former
//! leader does no harm. Writes never wait for either task.

mod changes;
mod snapshots;
pub(super) mod status;

use std::time::Duration;

use tokio_util::sync::CancellationToken;

use super::Services;
use crate::backup::Writer;

impl Services {
    /// Uploads changes until `stop`, and then tries for a moment to upload the rest. The store must have a journal.
    pub(crate) async fn back_up_changes(&self, writer: Writer, stop: CancellationToken) {
        self.core.backup.enable();
        changes::run(self.cluster.membership.clone(), writer, stop).await;
    }

    /// Uploads snapshots, and deletes objects that are older than `retention`, until `stop`.
    pub(crate) async fn back_up_snapshots(&self, writer: Writer, retention: Duration, stop: CancellationToken) {
        snapshots::Snapshots { core: self.core.clone(), writer, retention, stop }.run().await;
    }
}
