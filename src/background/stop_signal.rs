//! A signal that ends background threads.

use std::{sync::Arc, time::Duration};

use parking_lot::{Condvar, Mutex};

/// Tells threads to end. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(crate) struct StopSignal(Arc<(Mutex<bool>, Condvar)>);

impl StopSignal {
    /// Waits for the signal for at most `limit`. Returns true if it is set.
    pub(crate) fn wait(&self, limit: Duration) -> bool {
        let mut is_set = self.0.0.lock();
        self.0.1.wait_while_for(&mut is_set, |is_set| !*is_set, limit);
        *is_set
    }

    pub(crate) fn set(&self) {
        *self.0.0.lock() = true;
        self.0.1.notify_all();
    }
}
