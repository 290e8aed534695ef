//! Follows the memory limit of the process, which a container runtime or systemd can change at any time.

use std::{sync::Arc, time::Duration};

use tokio::time::sleep;

use super::host::Host;
use crate::member::Core;

const READ_INTERVAL: Duration = Duration::from_secs(1);

/// Passes the limit to the member until the task is stopped.
pub(super) async fn follow(host: Arc<dyn Host>, core: Core) {
    while let Some(limit) = host.memory_limit_bytes() {
        match limit {
            Ok(limit) => core.set_memory_limit(limit),
            Err(error) => tracing::debug!(%error, "failed to read the memory limit, keeping the previous one"),
        }
        core.update_memory();
        sleep(READ_INTERVAL).await;
    }
}
