//! The states that a power cut could leave at every point of a recording. If there are only a few states, all are
//! checked. Otherwise, the seed selects a sample. Each state is written to a directory and passed to a check.

use std::{
    collections::{BTreeMap, HashSet},
    fmt::Write as _,
    fs,
    path::{Path, PathBuf},
};

use tempfile::TempDir;

use super::{
    expected_steps::ExpectedSteps,
    model::{Choice, DiskImage, DiskState, PendingCall, mix},
    recording::{Op, Recording},
};

/// If at most this many calls are pending, all combinations of kept and lost calls are checked. Partial writes are only
/// tried at random.
const EXHAUSTIVE_CALLS_MAX: usize = 5;
/// Maximum number of losses that are reported.
const LOSSES_REPORTED_MAX: usize = 5;
const SEED_DEFAULT: u64 = 4;

/// Creates a temporary directory, in memory if the machine has `/dev/shm`.
pub(crate) fn scratch() -> TempDir {
    match Path::new("/dev/shm") {
        shared if shared.is_dir() => tempfile::tempdir_in(shared).unwrap(),
        _ => tempfile::tempdir().unwrap(),
    }
}

/// Returns the number of states to check: `REVGATE_CRASH_STATES` divided by `divisor`, or `default` if the variable is
/// not set. Slow checks use a larger divisor.
pub(crate) fn crash_states(default: usize, divisor: usize) -> usize {
    environment("REVGATE_CRASH_STATES").map_or(default, |states| states as usize / divisor)
}

/// Returns the seed from `REVGATE_CRASH_SEED`, or a fixed default.
fn crash_seed() -> u64 {
    environment("REVGATE_CRASH_SEED").unwrap_or(SEED_DEFAULT)
}

fn environment(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().unwrap())
}

/// A state after a power cut, in its own directory.
#[derive(Debug)]
pub(crate) struct CrashState<'a> {
    /// Directory that corresponds to the root of the recording.
    pub(crate) dir: PathBuf,
    /// Calls made before the power cut.
    before: &'a [Op],
}

impl CrashState<'_> {
    /// Returns the steps that were requested and confirmed before the power cut.
    pub(crate) fn expected_steps(&self) -> ExpectedSteps {
        ExpectedSteps::of(self.before)
    }
}

/// The result of [`explore`].
#[derive(Debug)]
pub(crate) struct Explored {
    pub(crate) states: usize,
    pub(crate) losses: Vec<String>,
}

impl Explored {
    /// Fails the test if any state failed its check, or if no state was checked.
    #[track_caller]
    pub(crate) fn assert_sound(&self, name: &str) {
        let reported = self.losses.iter().take(LOSSES_REPORTED_MAX).cloned().collect::<Vec<_>>().join("\n");
        assert!(self.losses.is_empty(), "{name}: {} of {} states are bad\n{reported}", self.losses.len(), self.states);
        assert!(self.states > 0, "{name}: no state was checked");
    }
}

/// Runs `check` on up to `states_max` different states, from power cuts after at least `from` calls. An error from
/// `check` describes what is lost or wrong.
pub(crate) fn explore(
    recording: &Recording,
    from: usize,
    states_max: usize,
    check: &mut dyn FnMut(&CrashState<'_>) -> Result<(), String>,
) -> Explored {
    let mut search = Search { recording, seed: crash_seed(), seen: HashSet::new(), losses: Vec::new(), check };
    let weights = weights(recording, from);
    let total: usize = weights.iter().sum::<usize>().max(1);
    let mut state = DiskState::begin(recording);
    let mut budget = 0.0;
    for (cut, weight) in weights.into_iter().enumerate() {
        budget += weight as f64 * states_max as f64 / total as f64;
        let quota = budget as usize;
        if quota > 0 {
            budget -= search.check_states(&state, cut, quota) as f64;
        }
        if let Some(op) = recording.ops.get(cut) {
            state.advance(cut, op);
        }
    }
    Explored { states: search.seen.len(), losses: search.losses }
}

/// Returns the approximate number of possible states at each point, as a weight.
fn weights(recording: &Recording, from: usize) -> Vec<usize> {
    let mut state = DiskState::begin(recording);
    let mut weights = Vec::with_capacity(recording.ops.len() + 1);
    for cut in 0..=recording.ops.len() {
        weights.push(if cut < from { 0 } else { 1 + state.pending_calls().len().min(12) * 2 });
        if let Some(op) = recording.ops.get(cut) {
            state.advance(cut, op);
        }
    }
    weights
}

type Choices = BTreeMap<usize, Choice>;

struct Search<'a> {
    recording: &'a Recording,
    seed: u64,
    seen: HashSet<u64>,
    losses: Vec<String>,
    check: &'a mut dyn FnMut(&CrashState<'_>) -> Result<(), String>,
}

impl Search<'_> {
    /// Checks up to `quota` new states at one point. Returns the number of states checked.
    fn check_states(&mut self, state: &DiskState, cut: usize, quota: usize) -> usize {
        let pending_calls = state.pending_calls();
        let mut left = quota;
        for choices in candidates(&pending_calls, mix(self.seed, cut as u64)).take(2 * quota + 4) {
            if left == 0 {
                break;
            }
            let before = &self.recording.ops[..cut];
            // The same files count as a new state if there are more marks before the power cut, because the engine may
            // have confirmed more steps.
            let marks = before.iter().filter(|op| matches!(op, Op::Mark(_))).count();
            if self.seen.insert(mix(state.tag(&choices), marks as u64)) {
                self.check_state(&state.image(&choices), cut, &choices);
                left -= 1;
            }
            if pending_calls.is_empty() {
                break;
            }
        }
        quota - left
    }

    fn check_state(&mut self, image: &DiskImage, cut: usize, choices: &Choices) {
        let dir = scratch();
        write_image(image, dir.path());
        let state = CrashState { dir: dir.path().to_owned(), before: &self.recording.ops[..cut] };
        let description = DescribeOnPanic { search_seed: self.seed, cut, choices, ops: &self.recording.ops };
        if let Err(loss) = (self.check)(&state) {
            self.losses.push(format!("{loss}\n{}", description.describe()));
        }
    }
}

/// Returns the choices to try: all calls kept, all lost, every combination if there are few calls, one call different
/// from all others, and then random choices that include partial writes.
fn candidates(pending_calls: &[PendingCall], seed: u64) -> impl Iterator<Item = Choices> {
    let answer = |is_kept: &dyn Fn(usize) -> bool| -> Choices {
        let kept = |at| if is_kept(at) { Choice::Kept } else { Choice::Dropped };
        pending_calls.iter().enumerate().map(|(at, pending)| (pending.op, kept(at))).collect()
    };
    let mut planned = vec![answer(&|_| true), answer(&|_| false), random(pending_calls, mix(seed, 2))];
    if pending_calls.len() <= EXHAUSTIVE_CALLS_MAX {
        planned.extend((0..1_usize << pending_calls.len()).map(|set| answer(&|at| set >> at & 1 == 1)));
    } else {
        let one = mix(seed, 1) as usize % pending_calls.len();
        planned.push(answer(&|at| at != one));
        planned.push(answer(&|at| at == one));
    }
    // Start with a different choice for each seed, because a small quota covers only the first ones.
    let turn = seed as usize % planned.len();
    planned.rotate_left(turn);
    planned.into_iter().chain((0..).map(move |number| random(pending_calls, mix(seed, number))))
}

fn random(pending_calls: &[PendingCall], seed: u64) -> Choices {
    // Depending on the seed, most calls are kept, or only a few.
    let kept_of_8 = 1 + mix(seed, 0) % 7;
    let choose = |pending: &PendingCall| {
        let dice = mix(seed, pending.op as u64 + 1);
        match (pending.is_write, dice >> 8 & 7) {
            (true, 0 | 1) => Choice::Torn(dice >> 16),
            (true, 2) => Choice::KeptWithoutGrowth,
            _ if dice & 7 < kept_of_8 => Choice::Kept,
            _ => Choice::Dropped,
        }
    };
    pending_calls.iter().map(|pending| (pending.op, choose(pending))).collect()
}

fn write_image(image: &DiskImage, root: &Path) {
    for dir in &image.dirs {
        fs::create_dir_all(root.join(dir)).unwrap();
    }
    for (path, content) in &image.files {
        fs::write(root.join(path), content).unwrap();
    }
}

/// A guard that prints the state if the check panics.
struct DescribeOnPanic<'a> {
    search_seed: u64,
    cut: usize,
    choices: &'a Choices,
    ops: &'a [Op],
}

impl DescribeOnPanic<'_> {
    fn describe(&self) -> String {
        let mut text = format!("seed {}, power cut before call {} of {}:", self.search_seed, self.cut, self.ops.len());
        for (number, op) in self.ops[..self.cut].iter().enumerate().skip(self.cut.saturating_sub(12)) {
            let choice = self.choices.get(&number).map(|choice| format!(" ({choice:?})")).unwrap_or_default();
            let _ = write!(text, "\n    {number} {}{choice}", brief(op));
        }
        text
    }
}

impl Drop for DescribeOnPanic<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", self.describe());
        }
    }
}

fn brief(op: &Op) -> String {
    match op {
        Op::Write { file, offset, bytes } => format!("Write {{ {file:?}, {offset} + {} }}", bytes.len()),
        op => format!("{op:?}"),
    }
}
