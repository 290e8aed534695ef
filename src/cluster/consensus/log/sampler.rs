//! Gives the network access to samples of the log.

use std::sync::{Arc, Weak};

use super::log_store::{LogStore, Shared};
use crate::base::proto::peerpb::EntrySample;

/// Takes samples of the log, without keeping it open.
#[derive(Clone)]
pub(in crate::cluster::consensus) struct LogSampler(Weak<Shared>);

impl LogStore {
    pub(in crate::cluster::consensus) fn sampler(&self) -> LogSampler {
        LogSampler(Arc::downgrade(&self.shared))
    }
}

impl LogSampler {
    /// Returns the maximum size of the requests that a follower has not answered, in bytes.
    pub(in crate::cluster::consensus) fn unanswered_bytes_max(&self) -> usize {
        self.0.upgrade().map_or(usize::MAX, |shared| LogStore { shared }.shares().unanswered())
    }

    /// Returns samples of the entries around an index of the log, and of those at its end.
    pub(in crate::cluster::consensus) fn samples(&self, index: u64) -> Vec<EntrySample> {
        self.0.upgrade().map(|shared| shared.cache.lock().samples(index)).unwrap_or_default()
    }
}
