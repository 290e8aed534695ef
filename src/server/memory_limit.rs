//! Follows the memory limit of the process, which a container runtime or systemd can change at any time, and returns
//! freed memory to the system.

mod trimming;

use std::{sync::Arc, time::Duration};

use rustix::time::{ClockId, clock_gettime};
use tokio::time::{Instant, sleep};

use self::trimming::{Reading, Trimming};
use super::host::Host;
use crate::{
    base::{
        memory::{MemoryAccount, system},
        task::pool::spawn_blocking,
    },
    cluster::node::Core,
};

const READ_INTERVAL: Duration = Duration::from_secs(1);

/// Passes the limit to the member until the task is stopped.
pub(super) async fn follow(host: Arc<dyn Host>, core: Core) {
    let (memory, started, mut trimming) = (core.memory(), Instant::now(), Trimming::default());
    while let Some(limit) = host.memory_limit_bytes() {
        match limit {
            Ok(limit) => core.set_memory_limit(limit),
            Err(error) => tracing::debug!(%error, "failed to read the memory limit, keeping the previous one"),
        }
        core.update_memory();
        if read(memory, started).is_some_and(|reading| trimming.is_due(reading))
            && let Ok(took) = spawn_blocking(trim).await
            && let Some(after) = read(memory, started)
        {
            memory.set_anonymous(after.anonymous_bytes);
            trimming.trimmed(took, after);
            tracing::debug!(?took, anonymous_bytes = after.anonymous_bytes, "returned freed memory to the system");
        }
        sleep(READ_INTERVAL).await;
    }
}

fn read(memory: &MemoryAccount, started: Instant) -> Option<Reading> {
    let anonymous_bytes = system::anonymous_bytes()?;
    Some(Reading {
        time: started.elapsed(),
        processor_time: time_of(ClockId::ProcessCPUTime),
        anonymous_bytes,
        uncounted_bytes: anonymous_bytes.saturating_sub(memory.heap_bytes()),
        is_restricted: memory.is_restricted(),
    })
}

/// Trims the heap, and returns the processor time for that. A busy machine does not lengthen it.
fn trim() -> Duration {
    let before = time_of(ClockId::ThreadCPUTime);
    #[cfg(target_env = "gnu")]
    crate::base::memory::allocator::trim();
    time_of(ClockId::ThreadCPUTime).saturating_sub(before)
}

fn time_of(clock: ClockId) -> Duration {
    clock_gettime(clock).try_into().unwrap_or_default()
}
