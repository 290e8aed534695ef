//! The time with which a member dates changes: its wall clock, checked against the monotonic clock and other machines.
//!
//! A majority of the clocks overrules the wall clock. Each time names its source, which changes whenever the time is not
//! continuous, so that the times of a source can be disregarded later. Clocks that differ only by seconds are not wrong:
//! the time follows their median, and its source states their distance.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use parking_lot::Mutex;

use super::Clock;

/// Largest difference between two clocks that agree, in milliseconds.
const AGREEMENT_MILLIS: u64 = 1_000;
/// Largest difference that costs only precision, in milliseconds. Beyond it, one of the clocks is wrong.
pub(crate) const DOUBT_MILLIS_MAX: u64 = 90_000;
/// Time for which the reading of another clock counts.
const READING_AGE_MAX: Duration = Duration::from_secs(100);
/// Time for which an earlier majority decides a tie. The monotonic clock drifts less than a second meanwhile.
const MAJORITY_AGE_MAX: Duration = Duration::from_secs(3_600);

/// Id of the source that dates changes which another store has made earlier.
const LATE_SOURCE: u32 = u32::MAX;

/// A continuous run of a clock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct TimeSource {
    /// A random number; 0 for the times of earlier releases.
    pub(crate) id: u32,
    /// The last source of this member that other clocks have contradicted, or 0. It may be this one.
    pub(crate) refuted: u32,
    /// The jump with which the source began, if no other clock has contradicted it.
    pub(crate) jump_secs: i32,
    pub(crate) is_confirmed: bool,
    /// Distance of the clocks that have confirmed the source; 0 if a majority of them agrees.
    pub(crate) doubt_secs: u8,
}

impl TimeSource {
    pub(crate) fn is_refuted(self) -> bool {
        self.id == self.refuted
    }

    pub(crate) fn encode(self) -> Vec<u8> {
        let words = [self.id, self.refuted, self.jump_secs.cast_unsigned()].map(u32::to_le_bytes);
        // Earlier releases read any value above 0 as confirmed.
        [words.as_flattened(), &[u8::from(self.is_confirmed).saturating_add(self.doubt_secs)]].concat()
    }

    pub(crate) fn decode(encoded: &[u8]) -> TimeSource {
        let ([id, refuted, jump], [confirmed]) = encoded.as_chunks() else { return TimeSource::default() };
        let [id, refuted, jump] = [*id, *refuted, *jump].map(u32::from_le_bytes);
        let (is_confirmed, doubt_secs) = (*confirmed != 0, confirmed.saturating_sub(1));
        TimeSource { id, refuted, jump_secs: jump.cast_signed(), is_confirmed, doubt_secs }
    }
}

/// A time and its source.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct SourcedTime {
    /// Milliseconds since the Unix epoch.
    pub(crate) millis: u64,
    pub(crate) source: TimeSource,
}

/// Another machine with a clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Witness {
    Member(u64),
    Bucket,
}

/// The current time of another clock.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Reading {
    pub(crate) millis: u64,
    pub(crate) error_millis: u64,
    /// Monotonic time since the request.
    pub(crate) age: Duration,
}

impl Reading {
    /// Converts the time in a response. The request was sent, and the response has arrived, so long ago.
    pub(crate) fn of_response(millis: u64, sent: Duration, arrived: Duration) -> Reading {
        let error = sent.saturating_sub(arrived) / 2;
        let millis = millis.saturating_add((arrived + error).as_millis() as u64);
        Reading { millis, error_millis: error.as_millis() as u64, age: sent }
    }

    pub(crate) fn contradicts(self, millis: u64) -> bool {
        self.millis.abs_diff(millis) > AGREEMENT_MILLIS + self.error_millis
    }
}

/// The distance of a clock from the monotonic clock, and its error, in milliseconds.
type Offset = (i64, u64);

#[derive(Debug, Default)]
struct Votes {
    /// Offset of the wall clock at the last call.
    wall: i64,
    /// Offset of the time, while it overrules the wall clock.
    corrected: Option<i64>,
    source: TimeSource,
    majority_at: Option<Duration>,
    doubted_at: Duration,
    jumped_at: Duration,
    late_from: Option<Duration>,
    witnesses: BTreeMap<Witness, (Offset, Duration)>,
}

pub(crate) struct Timekeeper {
    clock: Arc<dyn Clock>,
    votes: Mutex<Votes>,
}

impl Timekeeper {
    pub(crate) fn new(clock: Arc<dyn Clock>) -> Timekeeper {
        Timekeeper { clock, votes: Mutex::default() }
    }

    pub(crate) fn now(&self) -> SourcedTime {
        let mut votes = self.votes.lock();
        let now = self.read(&mut votes);
        let source = match votes.late_from {
            Some(from) if from <= now => TimeSource { id: LATE_SOURCE, refuted: LATE_SOURCE, ..TimeSource::default() },
            _ => votes.source,
        };
        SourcedTime { millis: signed(now).saturating_add(votes.offset()).try_into().unwrap_or(0), source }
    }

    /// Refutes all times from a monotonic time on, because the store is a copy that may have fallen behind by then.
    pub(crate) fn set_late_from(&self, time: Option<Duration>) {
        self.votes.lock().late_from = time;
    }

    /// Records the times of other clocks, and follows their majority.
    pub(crate) fn compare(&self, readings: impl IntoIterator<Item = (Witness, Reading)>) {
        let mut votes = self.votes.lock();
        let now = self.read(&mut votes);
        for (witness, Reading { millis, error_millis, age }) in readings {
            // A reading from before a suspend has stood still with the monotonic clock.
            if now.saturating_sub(age) >= votes.jumped_at {
                let offset = i64::try_from(millis).unwrap_or(i64::MAX) - signed(now);
                votes.witnesses.insert(witness, ((offset, error_millis), now));
            }
        }
        votes.witnesses.retain(|_, (_, at)| now - *at < READING_AGE_MAX);
        if !votes.witnesses.is_empty() {
            votes.decide(now);
        }
    }

    /// Returns the lead of the wall clock over each other one, in milliseconds, without the error of the measurement.
    pub(crate) fn leads(&self) -> Vec<(Witness, i64)> {
        let (votes, now) = (self.votes.lock(), self.clock.monotonic());
        let lead = |(offset, error): Offset| {
            let lead = votes.wall.saturating_sub(offset);
            lead.signum() * lead.saturating_abs().saturating_sub_unsigned(error).max(0)
        };
        let recent = votes.witnesses.iter().filter(|(_, (_, at))| now.saturating_sub(*at) < READING_AGE_MAX);
        recent.map(|(witness, (offset, _))| (*witness, lead(*offset))).collect()
    }

    /// Looks for a jump of the wall clock. Returns the monotonic time.
    fn read(&self, votes: &mut Votes) -> Duration {
        let (now, wall) = loop {
            let (now, wall) = (self.clock.monotonic(), self.clock.unix_time());
            // A pause of this thread would look like a jump.
            if self.clock.monotonic().saturating_sub(now) < Duration::from_millis(AGREEMENT_MILLIS / 10) {
                break (now, signed(wall) - signed(now));
            }
        };
        let (before, has_jumped) = (votes.offset(), votes.wall.abs_diff(wall) > AGREEMENT_MILLIS);
        let (is_backed, may_have_slept) = (votes.has_recent_majority(now), wall > votes.wall);
        votes.wall = wall;
        if votes.source.id == 0 {
            votes.begin_source(0);
        } else if has_jumped || (votes.corrected.is_some() && !is_backed) {
            // The monotonic clock stands still while a machine is suspended, so the other clocks must decide again.
            votes.witnesses.clear();
            // A short sleep is likelier than a wrong step, which would cost only precision.
            let followed_max = if may_have_slept { DOUBT_MILLIS_MAX } else { AGREEMENT_MILLIS };
            votes.corrected = Some(before).filter(|before| is_backed && before.abs_diff(wall) > followed_max);
            votes.begin_source(if votes.corrected.is_some() { 0 } else { wall.saturating_sub(before) });
            votes.jumped_at = now;
            // Two clocks contradict each other, and the process may end before a third one decides.
            if votes.corrected.is_some() && may_have_slept {
                votes.source.refuted = votes.source.id;
            }
        }
        now
    }
}

impl Votes {
    fn offset(&self) -> i64 {
        self.corrected.unwrap_or(self.wall)
    }

    fn has_recent_majority(&self, now: Duration) -> bool {
        self.majority_at.is_some_and(|at| now.saturating_sub(at) < MAJORITY_AGE_MAX)
    }

    fn begin_source(&mut self, jump_millis: i64) {
        let rounded = jump_millis.saturating_add(500).div_euclid(1_000);
        let jump_secs = rounded.clamp((-i32::MAX).into(), i32::MAX.into()) as i32;
        let (id, refuted) = (fastrand::u32(1..LATE_SOURCE), self.source.refuted);
        self.source = TimeSource { id, refuted, jump_secs, ..TimeSource::default() };
    }

    /// Returns the median of a majority of clocks that differ only by seconds, and its distance from the farthest one.
    fn compromise(&self, clocks: &[Offset]) -> Option<(i64, u8)> {
        let distances = |offset: i64| {
            clocks.iter().map(move |(other, _)| other.abs_diff(offset)).filter(|millis| *millis <= DOUBT_MILLIS_MAX)
        };
        let mut near = Vec::from_iter(clocks.iter().map(|(offset, _)| *offset));
        near.retain(|offset| 2 * distances(*offset).count() > clocks.len());
        near.sort_unstable();
        let (high, low) = (*near.get(near.len() / 2)?, near[(near.len() - 1) / 2]);
        let own = if self.source.is_confirmed { self.offset() } else { self.wall };
        let median = Some(own.clamp(low, high)).filter(|median| median.abs_diff(own) > AGREEMENT_MILLIS).unwrap_or(own);
        Some((median, distances(median).max()?.div_ceil(1_000) as u8))
    }

    fn decide(&mut self, now: Duration) {
        let mut clocks = Vec::from_iter(self.witnesses.values().map(|(offset, _)| *offset));
        clocks.sort_by_key(|(_, error)| *error);
        clocks.insert(0, (self.wall, 0));
        let votes_for = |offset: i64| {
            2 * clocks.iter().filter(|(other, error)| other.abs_diff(offset) <= AGREEMENT_MILLIS + error).count()
        };
        let used = self.offset();
        let mut candidates = [self.wall, used].into_iter().chain(clocks.iter().map(|(offset, _)| *offset));
        let agreed = candidates.find(|offset| votes_for(*offset) > clocks.len()).map(|winner| (winner, 0));
        if let Some((winner, doubt_secs)) = agreed.or_else(|| self.compromise(&clocks)) {
            let (jump, TimeSource { is_confirmed, doubt_secs: known, .. }) = (winner.saturating_sub(used), self.source);
            let is_small = jump.unsigned_abs() <= DOUBT_MILLIS_MAX;
            if doubt_secs > 0 {
                self.doubted_at = now;
            }
            // The delay keeps a clock at the limit from beginning a source with each reading.
            let changes_doubt = if known == 0 { doubt_secs > 0 } else { now - self.doubted_at > READING_AGE_MAX };
            if jump.unsigned_abs() > AGREEMENT_MILLIS || self.source.is_refuted() {
                if !is_confirmed && votes_for(used) <= clocks.len() && !is_small {
                    self.source.refuted = self.source.id;
                }
                self.begin_source(if is_small || self.has_recent_majority(now) { jump } else { 0 });
            } else if is_confirmed && changes_doubt {
                self.begin_source(0);
            }
            self.source.doubt_secs = self.source.doubt_secs.max(doubt_secs);
            self.corrected = Some(winner).filter(|winner| *winner != self.wall);
            (self.source.is_confirmed, self.majority_at) = (true, Some(now));
        } else if !self.has_recent_majority(now) || votes_for(used) < clocks.len() {
            // The earlier times of a confirmed source stay valid.
            if self.source.is_confirmed {
                self.begin_source(0);
            }
            (self.source.refuted, self.majority_at, self.corrected) = (self.source.id, None, None);
        } else if self.source.is_refuted() {
            self.begin_source(0);
        }
    }
}

fn signed(time: Duration) -> i64 {
    time.as_millis().try_into().unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: u64 = 1_000_000_000;
    const WRONG: u64 = NOW + 600_000;

    struct Wall(Mutex<u64>, Mutex<Duration>);

    impl Clock for Wall {
        fn monotonic(&self) -> Duration {
            *self.1.lock()
        }

        fn unix_time(&self) -> Duration {
            Duration::from_millis(*self.0.lock())
        }
    }

    fn start(millis: u64) -> (Arc<Wall>, Timekeeper) {
        let wall = Arc::new(Wall(millis.into(), Mutex::default()));
        (wall.clone(), Timekeeper::new(wall))
    }

    fn compare(keeper: &Timekeeper, others: &[u64]) -> SourcedTime {
        let reading = |millis: &u64| Reading { millis: *millis, error_millis: 5, age: Duration::ZERO };
        keeper.compare((1..).map(Witness::Member).zip(others.iter().map(reading)));
        keeper.now()
    }

    #[test]
    fn a_majority_overrules_the_wall_clock_and_refutes_its_times() {
        let (_, keeper) = start(WRONG);
        let (before, after) = (keeper.now(), compare(&keeper, &[NOW, NOW]));
        assert_eq!((after.millis, after.source.refuted, after.source.is_confirmed), (NOW, before.source.id, true));
        assert_eq!(TimeSource::decode(&after.source.encode()), after.source);
        assert_eq!(compare(&start(NOW).1, &[u64::MAX, NOW]).millis, NOW);
    }

    #[test]
    fn clocks_that_differ_by_seconds_follow_their_median_and_state_their_distance() {
        let clocks = [NOW, NOW + 2_000, NOW - 30_000];
        for own in clocks {
            let others = Vec::from_iter(clocks.into_iter().filter(|other| *other != own));
            let SourcedTime { millis, source } = compare(&start(own).1, &others);
            assert_eq!((millis, source.doubt_secs, source.refuted, source.is_confirmed), (NOW, 30, 0, true));
            assert_eq!(TimeSource::decode(&source.encode()), source);
        }
        let (_, keeper) = start(NOW);
        let doubted = compare(&keeper, &[NOW + 8_000]);
        assert_eq!((doubted.millis, doubted.source.doubt_secs), (NOW, 8));
        assert_eq!(keeper.leads(), [(Witness::Member(1), -7_995)]);
        assert_eq!(compare(&keeper, &[NOW]), doubted, "one reading ends no doubt");
    }

    #[test]
    fn a_tie_refutes_the_time_until_it_ends() {
        let (_, keeper) = start(NOW);
        assert!(compare(&keeper, &[WRONG]).source.is_refuted());
        assert!(!compare(&keeper, &[NOW]).source.is_refuted());
    }

    #[test]
    fn a_jump_counts_only_if_the_other_clocks_have_made_it_too() {
        let (wall, keeper) = start(NOW);
        compare(&keeper, &[NOW]);
        *wall.0.lock() = WRONG;
        let held = compare(&keeper, &[NOW]);
        assert_eq!((held.millis, held.source.is_refuted()), (NOW, false));
        let resumed = compare(&keeper, &[WRONG]);
        assert_eq!((resumed.millis, resumed.source.refuted, resumed.source.jump_secs), (WRONG, held.source.id, 600));
    }

    #[test]
    fn a_step_of_seconds_needs_no_other_clock() {
        for (stepped, expected) in [(NOW - 2_000, NOW), (NOW + 80_000, NOW + 80_000)] {
            let (wall, keeper) = start(NOW);
            compare(&keeper, &[NOW]);
            *wall.0.lock() = stepped;
            assert_eq!((keeper.now().millis, keeper.now().source.is_refuted()), (expected, false));
        }
    }

    #[test]
    fn after_a_jump_only_a_later_reading_restores_the_trust() {
        let (wall, keeper) = start(NOW);
        compare(&keeper, &[NOW]);
        let age = Duration::from_secs(1);
        (*wall.0.lock(), *wall.1.lock()) = (WRONG, age);
        assert!(keeper.now().source.is_refuted());
        keeper.compare([(Witness::Bucket, Reading::of_response(NOW, age, age))]);
        assert!(keeper.now().source.is_refuted());
        let resumed = compare(&keeper, &[WRONG]);
        assert_eq!((resumed.millis, resumed.source.is_refuted()), (WRONG, false));
    }
}
