//! Memory for the steps of apply that need much of it at once: a snapshot, and a delete or a copy of many keys.

use std::{sync::Arc, time::Duration};

use tokio::time::{Instant, sleep};

use crate::base::memory::{Charge, MemoryAccount, Use};

/// Longest wait for clients to give memory back. A committed entry must be applied in any case.
const WAIT_MAX: Duration = Duration::from_secs(2);
const CHECK_INTERVAL: Duration = Duration::from_millis(10);

/// Counts memory, and waits until the member has closed the connections that had borrowed it.
pub(crate) async fn reserve_for_apply(memory: &Arc<MemoryAccount>, bytes: u64) -> Charge {
    let charge = memory.charge(Use::Apply, bytes);
    let deadline = Instant::now() + WAIT_MAX;
    while memory.overdraft() > 0 && Instant::now() < deadline {
        sleep(CHECK_INTERVAL).await;
    }
    charge
}
