//! Crash tests that are the same for every engine. Each engine has its own workload, and its own check of what is left
//! after a crash.

use std::path::Path;

use super::{
    inject::inject_everywhere,
    recording::{Op, Recording},
    sim_disk::SimDisk,
    states::{CrashState, explore, scratch},
};

/// A workload of an engine, and the check of its data after a crash.
pub(crate) struct Workload {
    /// Name of the engine in messages.
    pub(crate) name: &'static str,
    /// Number of runs in a recording. Each run opens the engine again.
    pub(crate) runs: usize,
    /// Runs the workload once, in a directory. Errors of the engine fail the test, unless the last argument is true.
    pub(crate) work: fn(&SimDisk, &Path, bool),
    /// Returns an error if confirmed changes are missing, or if the data is damaged.
    pub(crate) check: fn(&CrashState<'_>) -> Result<(), String>,
}

impl Workload {
    /// Records all changes of the files.
    pub(crate) fn record(&self) -> Recording {
        let dir = scratch();
        let disk = SimDisk::recording(dir.path());
        (0..self.runs).for_each(|_| (self.work)(&disk, dir.path(), false));
        disk.recorded()
    }

    /// Checks up to `states_max` states that a power cut could leave.
    #[track_caller]
    pub(crate) fn assert_survives_power_cuts(&self, states_max: usize) {
        let explored = explore(&self.record(), 0, states_max, &mut { self.check });
        explored.assert_sound(self.name);
        println!("{}: {} states", self.name, explored.states);
    }

    /// Lets one in `stride` calls fail, and checks the states after each fault. At least `faults_min` calls must fail.
    #[track_caller]
    pub(crate) fn assert_survives_faults(&self, stride: usize, faults_min: usize) {
        let injected = inject_everywhere(self.name, stride, &mut { self.work }, &mut { self.check });
        println!("{}: {} faults, {} states after them", self.name, injected.faults, injected.states);
        assert!(injected.faults >= faults_min, "{}: only {} faults", self.name, injected.faults);
    }

    /// Tests the check itself: it must find a loss if the engine omits the calls that `is_omitted` selects.
    #[track_caller]
    pub(crate) fn assert_needs(&self, states_max: usize, is_omitted: impl FnMut(&Op) -> bool) {
        let explored = explore(&self.record().without(is_omitted), 0, states_max, &mut { self.check });
        assert!(!explored.losses.is_empty(), "{}: no loss in {} states", self.name, explored.states);
    }
}
