//! File descriptors: how many connections the process limit allows.
//!
//! A member that cannot open its next log segment stops, so connections never get the descriptors that files need.

use std::fs;

use rustix::process::{Resource, getrlimit};

/// Descriptors that stay free for files which the member opens later: log segments, snapshots, certificates.
const RESERVED_FOR_FILES: usize = 32;
/// Assumed number of open descriptors on systems that do not list them.
const OPEN_ASSUMED: usize = 64;
/// Minimum number of descriptors for each worker thread. The thread itself needs three, and its connections use the
/// others.
const PER_WORKER_MIN: usize = 32;
/// Metrics listeners may use at most `1 / METRICS_SHARE` of the free descriptors.
const METRICS_SHARE: usize = 8;
/// A single member keeps at most `1 / PEERS_SHARE` of its descriptors free for future peers.
const PEERS_SHARE: usize = 8;

/// Largest number of open connections, by kind of listener.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ConnectionLimits {
    pub(crate) clients: usize,
    pub(crate) metrics: usize,
}

impl ConnectionLimits {
    /// Lowers `wanted` to the number of connections that the free descriptors allow. Call this after all other files
    /// are open. `for_peers` descriptors stay free for the connections between members.
    pub(crate) fn within_process_limit(
        wanted: ConnectionLimits,
        for_peers: usize,
        has_peers: bool,
    ) -> ConnectionLimits {
        let Some(limit) = process_limit() else { return wanted };
        let open = fs::read_dir("/proc/self/fd").map_or(OPEN_ASSUMED, Iterator::count);
        // A single member may get peers later. It reserves descriptors for them only if the limit is high enough.
        let for_peers = if has_peers || limit >= PEERS_SHARE * for_peers { for_peers } else { 0 };
        let allowed = wanted.within(limit.saturating_sub(open + for_peers));
        if allowed.clients < wanted.clients {
            tracing::info!(
                connections_max = allowed.clients,
                configured = wanted.clients,
                descriptors = limit,
                "connection limit lowered to fit the limit of open files"
            );
        }
        allowed
    }

    fn within(self, free: usize) -> ConnectionLimits {
        let free = free.saturating_sub(RESERVED_FOR_FILES);
        let metrics = self.metrics.min(free / METRICS_SHARE).max(1);
        ConnectionLimits { clients: self.clients.min(free.saturating_sub(metrics)).max(1), metrics }
    }
}

/// Returns the maximum number of worker threads. Each thread takes descriptors from the connections, so a low process
/// limit allows fewer threads.
pub(crate) fn workers_max() -> usize {
    process_limit().map_or(usize::MAX, |limit| (limit / PER_WORKER_MIN).max(1))
}

/// Returns the number of descriptors that this process may open, or `None` if there is no limit.
fn process_limit() -> Option<usize> {
    getrlimit(Resource::Nofile).current.map(|limit| usize::try_from(limit).unwrap_or(usize::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reserves_descriptors_for_files() {
        let wanted = ConnectionLimits { clients: 50_000, metrics: 64 };
        for (free, clients, metrics) in [(0, 1, 1), (100, 60, 8), (1000, 904, 64), (1_000_000, 50_000, 64)] {
            assert_eq!(wanted.within(free), ConnectionLimits { clients, metrics }, "{free} free");
        }
    }
}
