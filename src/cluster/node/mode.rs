//! The mode of this member, and all transitions between modes.
//!
//! The mode is a function of facts that apply, Raft and the checks of the data record. A request thus sees a new mode as
//! soon as it can see the data that has caused it. The first caller that sees a new mode logs and publishes it.

use std::{
    sync::atomic::{AtomicBool, AtomicU8, Ordering},
    time::Duration,
};

use futures_util::FutureExt as _;
use tokio::{sync::watch, time::timeout};

use super::Core;

/// Longest time for which an idle member leaves a new mode unpublished.
const PUBLISH_INTERVAL: Duration = Duration::from_millis(250);

/// A state that determines what a member may do. [`Core::cause`] explains each one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mode {
    Comparing,
    Serving,
    AwaitingCopy,
    Copying,
    Following,
    ReadOnly,
    Unlinked,
    Detached,
    Suspended,
    Quarantined,
    Failed,
}

impl Mode {
    /// Returns the stable name for logs, metrics and reports.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Mode::Comparing => "comparing",
            Mode::Serving => "serving",
            Mode::AwaitingCopy => "awaiting_copy",
            Mode::Copying => "copying",
            Mode::Following => "following",
            Mode::ReadOnly => "read_only",
            Mode::Unlinked => "unlinked",
            Mode::Detached => "detached",
            Mode::Suspended => "suspended",
            Mode::Quarantined => "quarantined",
            Mode::Failed => "failed",
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct ModeState {
    is_comparing: AtomicBool,
    pub(super) published: watch::Sender<Option<Mode>>,
    /// One more than the number of the published mode. Every request reads this, so it takes no lock.
    number: AtomicU8,
}

impl Core {
    /// Returns the mode that the facts imply.
    fn derive_mode(&self) -> Mode {
        match self.mode_with_files() {
            Mode::Serving | Mode::Following if self.state.store.faults().is_missing() => Mode::Suspended,
            mode => mode,
        }
    }

    /// Returns the mode that the facts imply while no file is missing. The first match counts.
    pub(super) fn mode_with_files(&self) -> Mode {
        let (store, follow) = (&self.state.store, &self.members.follow);
        // Read first: apply sets the gaps before it sets this flag, and records a takeover before it clears it.
        let is_following = follow.is_active();
        match self.source() {
            _ if self.consensus.has_failed() => Mode::Failed,
            _ if store.faults().is_any() && self.has_other_voters() => Mode::Quarantined,
            Some(_) if !is_following => Mode::AwaitingCopy,
            _ if store.has_gaps() => Mode::Copying,
            _ if self.modes.is_comparing.load(Ordering::Acquire) => Mode::Comparing,
            _ if !is_following || follow.has_taken_over() => Mode::Serving,
            _ if follow.is_stopped() => Mode::Detached,
            None => Mode::Unlinked,
            Some(source) if source.is_read_only() => Mode::ReadOnly,
            Some(_) => Mode::Following,
        }
    }

    /// Returns the reason why this member is in a mode.
    pub(crate) fn cause(&self, mode: Mode) -> String {
        let faults = self.state.store.faults();
        match mode {
            Mode::Comparing => "no quorum has confirmed the data since the start".into(),
            Mode::Serving if self.members.follow.has_taken_over() => "the cluster has taken over from etcd".into(),
            Mode::Serving => "no other member disputes the data".into(),
            Mode::AwaitingCopy => "--follow is set, and the first copy of etcd has not begun".into(),
            Mode::Copying => "the copy of etcd is not complete".into(),
            Mode::Following => "the copy of etcd is complete".into(),
            Mode::ReadOnly => "the copy of etcd is complete, and --follow-read-only is set".into(),
            Mode::Unlinked => "the other members follow an etcd: start this member with --follow".into(),
            Mode::Detached => self.members.follow.get().and_then(|record| record.stop_reason).unwrap_or_default(),
            Mode::Suspended => faults.error().unwrap_or_default(),
            Mode::Quarantined => faults.damage().map(|damage| damage.what).or(faults.difference()).unwrap_or_default(),
            Mode::Failed => self.consensus.failed().now_or_never().unwrap_or_default(),
        }
    }

    /// Returns the current mode.
    pub(crate) fn mode(&self) -> Mode {
        let mode = self.derive_mode();
        if self.modes.number.load(Ordering::Relaxed) != mode as u8 + 1 {
            self.modes.published.send_modify(|published| self.publish(published));
        }
        mode
    }

    #[cold]
    fn publish(&self, published: &mut Option<Mode>) {
        // Derived again under the lock, so that a slow caller publishes no outdated mode.
        let mode = self.derive_mode();
        let before = published.replace(mode);
        if before == Some(mode) {
            return;
        }
        debug_assert_ne!(before, Some(Mode::Failed), "a failure is final");
        self.modes.number.store(mode as u8 + 1, Ordering::Relaxed);
        before.iter().for_each(|before| self.metrics.mode.with_label_values(&[before.name()]).set(0));
        self.metrics.mode.with_label_values(&[mode.name()]).set(1);
        let (from, to) = (before.map_or("starting", Mode::name), mode.name());
        tracing::info!(from, to, cause = self.cause(mode), "member changed its mode");
        self.state.hub.wake_streams();
    }

    /// Begins or ends the comparison that follows a start.
    pub(crate) fn set_comparing(&self, is_comparing: bool) {
        self.modes.is_comparing.store(is_comparing, Ordering::Release);
        self.mode();
    }

    /// Publishes the modes that no request notices, until the task is stopped.
    pub(crate) async fn publish_modes(self) {
        let mut steps = self.members.follow.subscribe();
        loop {
            self.mode();
            drop(timeout(PUBLISH_INTERVAL, steps.changed()).await);
        }
    }
}
