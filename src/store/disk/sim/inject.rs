//! Injects a fault at every call of a workload, with a separate run for each fault.

use std::path::Path;

use super::{
    fault::{Call, EIO, ENOSPC, Failure, Fault},
    model::mix,
    sim_disk::SimDisk,
    states::{CrashState, crash_states, explore, scratch},
};

/// Number of states that are checked after each fault.
const STATES_EACH: usize = 4;
/// Number of states that are checked after each fault if `REVGATE_CRASH_STATES` is set. The distance between faults is
/// then divided by [`STRIDE_DIVISOR`].
const MANY_STATES_EACH: usize = 12;
const STRIDE_DIVISOR: usize = 12;

/// The result of [`inject_everywhere`].
#[derive(Debug, Default)]
pub(crate) struct Injection {
    pub(crate) faults: usize,
    pub(crate) states: usize,
}

/// Runs a workload repeatedly, each time with a different call that fails. After each fault the disk is repaired and
/// the workload continues. Then the states that a power cut could leave after the fault are checked.
///
/// `work` opens the engine, checks that it contains the steps that the recording marks as confirmed, and executes more
/// steps. Its last argument is true if the engine may return errors; in that case `work` returns after an error.
/// `check` checks a state. One in `stride` calls fails, or nearly every call if `REVGATE_CRASH_STATES` is set.
pub(crate) fn inject_everywhere(
    name: &str,
    stride: usize,
    work: &mut dyn FnMut(&SimDisk, &Path, bool),
    check: &mut dyn FnMut(&CrashState<'_>) -> Result<(), String>,
) -> Injection {
    let calls = {
        let dir = scratch();
        let disk = SimDisk::recording(dir.path());
        work(&disk, dir.path(), false);
        work(&disk, dir.path(), false);
        Call::ALL.iter().map(|call| disk.calls(*call)).sum::<usize>()
    };
    let (stride, states_each) = match crash_states(0, 1) {
        0 => (stride, STATES_EACH),
        _ => (stride.div_ceil(STRIDE_DIVISOR), MANY_STATES_EACH),
    };
    let mut injection = Injection::default();
    for (kind, failure) in
        [Failure::Errno(EIO), Failure::Errno(ENOSPC), Failure::Short(ENOSPC), Failure::Kill].into_iter().enumerate()
    {
        // Start at a different call for each kind of failure, so that together they cover more calls.
        for skip in (mix(kind as u64, 0) as usize % stride..calls).step_by(stride) {
            let dir = scratch();
            let disk = SimDisk::recording(dir.path());
            let triggered = trigger(&disk, dir.path(), Fault::after(skip, &Call::ALL, failure), work);
            let recording = disk.recorded();
            let label = format!("{name}: {failure:?} after {skip} calls");
            assert!(!recording.writes_after_a_failed_sync(), "{label}: goes on after a failed sync");
            let Some(from) = triggered else { continue };
            injection.faults += 1;
            let explored = explore(&recording, from, states_each, check);
            explored.assert_sound(&label);
            injection.states += explored.states;
        }
    }
    injection
}

/// Runs the workload until the fault occurs, repairs the disk, and continues the workload. Returns the position of the
/// fault in the recording, if it occurred.
fn trigger(disk: &SimDisk, dir: &Path, fault: Fault, work: &mut dyn FnMut(&SimDisk, &Path, bool)) -> Option<usize> {
    disk.fail(fault);
    work(disk, dir, true);
    if disk.faults_triggered() == 0 {
        // The fault has not occurred yet, because it affects a call after a restart.
        disk.started();
        work(disk, dir, true);
    }
    let from = disk.triggered_at();
    disk.heal();
    disk.started();
    work(disk, dir, false);
    from
}
