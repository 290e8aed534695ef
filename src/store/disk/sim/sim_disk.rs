//! The simulated disk.

use std::{
    io,
    os::fd::BorrowedFd,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use parking_lot::{Condvar, Mutex, MutexGuard};

use super::{
    expected_steps::ExpectedSteps,
    fault::{Call, ENOSPC, Failure, Fault, Faults},
    recording::{FileId, Mark, Op, Recording},
    volume::Volume,
};
use crate::store::disk::{Disk, File, OpenMode, RealDisk};

/// A simulated disk. Cheap to clone; all clones refer to the same disk.
#[derive(Clone, Debug)]
pub(crate) struct SimDisk {
    shared: Arc<Shared>,
}

impl Default for SimDisk {
    fn default() -> SimDisk {
        crate::base::clock::watchdog::arm();
        SimDisk { shared: Arc::default() }
    }
}

#[derive(Debug, Default)]
struct Shared {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct State {
    recording: Option<Recording>,
    faults: Faults,
    volume: Option<Volume>,
    /// Kind of calls that are paused.
    held: Option<Call>,
    sync_delay: Duration,
    triggered_at: Option<usize>,
    /// Kinds of calls, with the names of the threads that made them.
    callers: Vec<(Call, String)>,
}

impl State {
    fn note_caller(&mut self, call: Call) {
        let thread = std::thread::current();
        let name = thread.name().unwrap_or_default();
        if !self.callers.iter().any(|known| known.0 == call && known.1 == name) {
            self.callers.push((call, name.to_owned()));
        }
    }
}

impl SimDisk {
    /// Creates a disk that records all changes below the directory `root`. Files that already exist count as durable.
    pub(crate) fn recording(root: &Path) -> SimDisk {
        let disk = SimDisk::default();
        disk.shared.state.lock().recording = Some(Recording::begin(root));
        disk
    }

    /// Creates a disk on which each sync of a file takes longer by `delay`.
    pub(crate) fn with_slow_syncs(delay: Duration) -> SimDisk {
        let disk = SimDisk::default();
        disk.shared.state.lock().sync_delay = delay;
        disk
    }

    /// Returns the recording so far.
    pub(crate) fn recorded(&self) -> Recording {
        self.shared.state.lock().recording.clone().expect("a disk that records")
    }

    /// Records that the test has requested a step from the engine.
    pub(crate) fn begin(&self, step: u64) {
        self.mark(Mark::Begun(step));
    }

    /// Records that the engine has confirmed a step.
    pub(crate) fn done(&self, step: u64) {
        self.mark(Mark::Done(step));
    }

    /// Records that a new process has started.
    pub(super) fn started(&self) {
        self.mark(Mark::Started);
    }

    /// Records that the engine has restarted and contains the first `steps` steps.
    pub(crate) fn restarted(&self, steps: usize) {
        self.mark(Mark::Restarted(steps));
    }

    fn mark(&self, mark: Mark) {
        if let Some(recording) = &mut self.shared.state.lock().recording {
            recording.push(Op::Mark(mark));
        }
    }

    /// Returns the steps that were requested and confirmed so far.
    pub(crate) fn expected_steps(&self) -> ExpectedSteps {
        let state = self.shared.state.lock();
        ExpectedSteps::of(&state.recording.as_ref().expect("a disk that records").ops)
    }

    /// Adds a fault.
    pub(crate) fn fail(&self, fault: Fault) {
        self.shared.state.lock().faults.add(fault);
    }

    /// Removes all faults. After a simulated kill, the disk works again for the next engine.
    pub(crate) fn heal(&self) {
        self.shared.state.lock().faults.clear();
    }

    /// Returns the position in the recording at which the first fault occurred.
    pub(super) fn triggered_at(&self) -> Option<usize> {
        self.shared.state.lock().triggered_at
    }

    /// Returns the number of faults that have occurred.
    pub(crate) fn faults_triggered(&self) -> usize {
        self.shared.state.lock().faults.triggered
    }

    /// Sets whether the disk is full. On a full disk, no file can grow.
    pub(crate) fn set_full(&self, is_full: bool) {
        self.shared.state.lock().faults.is_full = is_full;
    }

    /// Limits the space of the disk. `None` ends the limit.
    pub(crate) fn set_volume(&self, volume: Option<Volume>) {
        self.shared.state.lock().volume = volume;
    }

    pub(crate) fn volume(&self) -> Option<Volume> {
        self.shared.state.lock().volume.clone()
    }

    /// Returns the number of calls of a kind, including failed and paused calls.
    pub(crate) fn calls(&self, call: Call) -> usize {
        self.shared.state.lock().faults.counted(call)
    }

    /// Returns true if a thread with this name has made a call of this kind, including failed and paused calls.
    pub(crate) fn was_called_by(&self, call: Call, thread: &str) -> bool {
        self.shared.state.lock().callers.iter().any(|known| known.0 == call && known.1 == thread)
    }

    /// Waits until there have been at least `count` calls of a kind.
    pub(crate) fn wait_for_calls(&self, call: Call, count: usize) {
        let mut state = self.shared.state.lock();
        while state.faults.counted(call) < count {
            self.shared.changed.wait(&mut state);
        }
    }

    /// Pauses all calls of this kind until [`release`](Self::release) is called. Only one kind of call can be paused at
    /// a time.
    pub(crate) fn hold(&self, call: Call) {
        self.shared.state.lock().held = Some(call);
        self.shared.changed.notify_all();
    }

    /// Resumes paused calls.
    pub(crate) fn release(&self) {
        self.shared.state.lock().held = None;
        self.shared.changed.notify_all();
    }

    /// Counts a call, and waits if calls of this kind are paused. Returns the failure to simulate, if any.
    fn enter(&self, call: Call) -> (MutexGuard<'_, State>, Option<Failure>) {
        let mut state = self.shared.state.lock();
        if call.is_sync() && !state.sync_delay.is_zero() {
            let delay = state.sync_delay;
            MutexGuard::unlocked(&mut state, || std::thread::sleep(delay));
        }
        state.faults.count(call);
        state.note_caller(call);
        self.shared.changed.notify_all();
        while state.held == Some(call) {
            self.shared.changed.wait(&mut state);
        }
        let failure = state.faults.trigger(call);
        if failure.is_some() && state.triggered_at.is_none() {
            state.triggered_at = state.recording.as_ref().map(|recording| recording.ops.len());
        }
        (state, failure)
    }

    /// Executes a call, or returns the error of a simulated failure.
    fn call<T>(&self, call: Call, act: impl FnOnce(&mut Option<Recording>) -> io::Result<T>) -> io::Result<T> {
        let (mut state, failure) = self.enter(call);
        match failure {
            Some(failure) => Err(failure.error()),
            None => act(&mut state.recording),
        }
    }
}

impl Disk for SimDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Box<dyn File>> {
        let id = |recording: &mut Option<Recording>| -> io::Result<(Box<dyn File>, Option<FileId>)> {
            let existed = path.exists();
            let file = RealDisk.open(path, mode)?;
            let id = recording.as_mut().and_then(|recording| recording.opened(path, existed, mode));
            Ok((file, id))
        };
        let call = if mode == OpenMode::Read { Call::OpenToRead } else { Call::Open };
        let (file, id) = self.call(call, id)?;
        Ok(Box::new(SimFile { file, id, disk: self.clone() }))
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.call(Call::CreateDir, |recording| {
            let missing: Vec<&Path> = path.ancestors().take_while(|dir| !dir.exists()).collect();
            RealDisk.create_dir_all(path)?;
            if let Some(recording) = recording {
                missing.into_iter().rev().for_each(|dir| recording.created_dir(dir));
            }
            Ok(())
        })
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>> {
        self.call(Call::Inspect, |_| RealDisk.list(dir))
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        self.call(Call::Inspect, |_| RealDisk.exists(path))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.call(Call::Rename, |recording| {
            RealDisk.rename(from, to)?;
            recording.iter_mut().for_each(|recording| recording.renamed(from, to));
            Ok(())
        })
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.call(Call::Remove, |recording| {
            RealDisk.remove(path)?;
            recording.iter_mut().for_each(|recording| recording.removed(path));
            Ok(())
        })
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.call(Call::SyncDir, |recording| {
            RealDisk.sync_dir(dir)?;
            recording.iter_mut().for_each(|recording| recording.synced_dir(dir));
            Ok(())
        })
    }
}

#[derive(Debug)]
struct SimFile {
    file: Box<dyn File>,
    /// Id of the file in the recording, if the file is recorded.
    id: Option<FileId>,
    disk: SimDisk,
}

impl SimFile {
    /// Executes a call that changes the file, and records it.
    fn change(
        &self,
        call: Call,
        act: impl FnOnce() -> io::Result<()>,
        op: impl FnOnce(FileId) -> Op,
    ) -> io::Result<()> {
        self.disk.call(call, |recording| {
            act()?;
            if let (Some(recording), Some(file)) = (recording, self.id) {
                recording.push(op(file));
            }
            Ok(())
        })
    }

    fn sync(&self, call: Call, act: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        let (mut state, failure) = self.disk.enter(call);
        let outcome = match &failure {
            Some(failure) => Err(failure.error()),
            None => act(),
        };
        // The calls of a killed process never reach the kernel, so they do not count as failed syncs.
        let came_through = !matches!(failure, Some(Failure::Kill));
        if let (Some(recording), Some(file), true) = (&mut state.recording, self.id, came_through) {
            recording.push(if outcome.is_ok() { Op::Sync { file } } else { Op::FailedSync { file } });
        }
        outcome
    }

    /// Returns true if the disk has no space to extend the file up to `end`.
    fn lacks_space(&self, state: &State, end: u64) -> io::Result<bool> {
        if !state.faults.is_full && state.volume.is_none() {
            return Ok(false);
        }
        let growth = end.saturating_sub(self.file.len()?);
        let exceeds_volume = || state.volume.as_ref().is_some_and(|volume| growth > volume.free_bytes());
        Ok(growth > 0 && (state.faults.is_full || exceeds_volume()))
    }
}

impl File for SimFile {
    fn read_exact_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        self.disk.call(Call::Read, |_| self.file.read_exact_at(buf, offset))
    }

    fn write_all_at(&self, buf: &[u8], offset: u64) -> io::Result<()> {
        let (mut state, mut failure) = self.disk.enter(Call::Write);
        if failure.is_none() && self.lacks_space(&state, offset + buf.len() as u64)? {
            failure = Some(Failure::Short(ENOSPC));
        }
        let written = match failure {
            None => buf,
            // A short write may end at any byte. Here it ends in the middle.
            Some(Failure::Short(_)) => &buf[..buf.len() / 2],
            Some(failure) => return Err(failure.error()),
        };
        self.file.write_all_at(written, offset)?;
        if let (Some(recording), Some(file), false) = (&mut state.recording, self.id, written.is_empty()) {
            recording.push(Op::Write { file, offset, bytes: written.into() });
        }
        failure.map_or(Ok(()), |failure| Err(failure.error()))
    }

    fn sync_data(&self) -> io::Result<()> {
        self.sync(Call::SyncData, || self.file.sync_data())
    }

    fn sync_all(&self) -> io::Result<()> {
        self.sync(Call::SyncAll, || self.file.sync_all())
    }

    fn allocate(&self, offset: u64, len: u64) -> io::Result<()> {
        let (mut state, mut failure) = self.disk.enter(Call::Allocate);
        if failure.is_none() && self.lacks_space(&state, offset + len)? {
            failure = Some(Failure::Errno(ENOSPC));
        }
        if let Some(failure) = failure {
            return Err(failure.error());
        }
        self.file.allocate(offset, len)?;
        if let (Some(recording), Some(file)) = (&mut state.recording, self.id) {
            recording.push(Op::Allocate { file, end: offset + len });
        }
        Ok(())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.change(Call::SetLen, || self.file.set_len(len), |file| Op::SetLen { file, len })
    }

    fn len(&self) -> io::Result<u64> {
        self.disk.call(Call::Inspect, |_| self.file.len())
    }

    fn try_lock_exclusive(&self) -> io::Result<bool> {
        self.disk.call(Call::Inspect, |_| self.file.try_lock_exclusive())
    }

    fn free_disk_bytes(&self) -> io::Result<u64> {
        match self.disk.volume().filter(|volume| !volume.is_hidden) {
            Some(volume) => Ok(volume.free_bytes()),
            None => self.file.free_disk_bytes(),
        }
    }

    fn descriptor(&self) -> BorrowedFd<'_> {
        self.file.descriptor()
    }
}
