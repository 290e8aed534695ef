//! Runs the rule on a model of a store with one limit.

use super::*;

const LIMIT_BYTES: u64 = 100_000;
const TOMBSTONE_BYTES: u64 = 10;
/// Age in steps up to which history is recent.
const RECENT_STEPS: usize = 150;

type Rule = fn(Space, Marks) -> Option<Cut>;

/// A revision: its step, and the size of the history that its compaction frees.
struct Change {
    step: usize,
    freed_bytes: u64,
}

#[derive(Default)]
struct Model {
    step: usize,
    values: Vec<u64>,
    /// The revisions from 2 on.
    changes: Vec<Change>,
    compacted: i64,
    last_put: i64,
    full_since: Option<i64>,
    /// Space that other files take from the limit.
    other_bytes: u64,
    recent_compactions: usize,
    old_compactions: usize,
}

impl Model {
    fn marks(&self) -> Marks {
        let old = 1 + self.changes.partition_point(|change| change.step + RECENT_STEPS < self.step) as i64;
        let current = 1 + self.changes.len() as i64;
        let full_since = self.full_since.unwrap_or(current);
        Marks { compacted: self.compacted, old, full_since, last_put: self.last_put, current }
    }

    fn history(&self) -> impl Iterator<Item = (i64, u64)> {
        (2..)
            .zip(self.changes.iter().map(|change| change.freed_bytes))
            .filter(|(revision, _)| *revision > self.compacted)
    }

    fn space(&self, wanted: u64) -> Space {
        let live = self.values.iter().sum();
        let used = live + self.history().map(|(_, bytes)| bytes).sum::<u64>();
        Space { limit: Limit::Disk, bytes_max: LIMIT_BYTES - self.other_bytes, size: Footprint { used, live }, wanted }
    }

    /// Compacts until the rule requires nothing more, and checks each compaction.
    fn settle(&mut self, rule: Rule, wanted: u64) -> Result<(), &'static str> {
        while let Some(Cut { space, share, revision_max }) = rule(self.space(wanted), self.marks()) {
            let mut missing = (share * space.size.history() as f64).ceil() as i64;
            let enough = self.history().find(|(_, bytes)| {
                missing -= *bytes as i64;
                missing <= 0
            });
            let revision = enough.map_or(revision_max, |(revision, _)| revision.min(revision_max));
            let is_recent = revision > self.marks().old;
            let fits = space.size.used + wanted < space.bytes_max;
            if is_recent && revision > self.last_put && wanted == 0 {
                return Err("a delete has ended its own undo");
            } else if space.size.live + wanted >= space.bytes_max {
                return Err("history went in vain");
            } else if is_recent && fits {
                return Err("recent history went while writes fit");
            } else if is_recent && wanted == 0 && self.last_put <= self.marks().full_since {
                return Err("recent history went without a write");
            } else if is_recent && self.marks().old > self.compacted.max(1) {
                return Err("recent history went before old history");
            }
            assert!(revision > self.compacted, "the rule repeats itself");
            self.compacted = revision;
            *if is_recent { &mut self.recent_compactions } else { &mut self.old_compactions } += 1;
        }
        self.full_since = self.space(0).is_full().then_some(self.marks().full_since);
        Ok(())
    }

    fn put(&mut self, rule: Rule, key: usize, bytes: u64) -> Result<(), &'static str> {
        if self.space(bytes).is_full() {
            self.settle(rule, bytes)?;
        }
        let Space { bytes_max, size, .. } = self.space(0);
        if size.used + bytes >= bytes_max {
            return if size.live + bytes < bytes_max {
                Err("a write was refused although history could go")
            } else {
                Ok(())
            };
        }
        self.apply_put(key, bytes);
        Ok(())
    }

    /// Applies a put without a check, as if another member had accepted it.
    fn apply_put(&mut self, key: usize, bytes: u64) {
        let freed_bytes = std::mem::replace(&mut self.values[key], bytes);
        self.changes.push(Change { step: self.step, freed_bytes });
        self.last_put = self.marks().current;
    }

    fn delete(&mut self, keys: usize) {
        let freed_bytes = self.values[..keys].iter_mut().map(|bytes| std::mem::take(bytes) + TOMBSTONE_BYTES).sum();
        self.changes.push(Change { step: self.step, freed_bytes });
    }
}

fn run(rule: Rule, seed: u64) -> Result<Model, &'static str> {
    let mut random = fastrand::Rng::with_seed(seed);
    let (keys, value_bytes_max) = (random.usize(1..100), random.u64(2..4_000));
    let mut model = Model { values: vec![0; keys], ..Model::default() };
    while model.step < 600 {
        match random.u8(..100) {
            0 => model.delete(random.usize(1..=keys)),
            1 => model.other_bytes = if random.bool() { 0 } else { random.u64(..LIMIT_BYTES) },
            2 => model.step += random.usize(..RECENT_STEPS),
            3..20 => model.apply_put(random.usize(..keys), random.u64(1..value_bytes_max)),
            // A restart.
            20 => model.full_since = None,
            _ => model.put(rule, random.usize(..keys), random.u64(1..value_bytes_max))?,
        }
        model.settle(rule, 0)?;
        model.step += 1;
    }
    Ok(model)
}

#[test]
fn history_goes_only_when_it_must_and_then_in_time() {
    let models = (0..500).map(|seed| run(decide, seed).unwrap_or_else(|fault| panic!("seed {seed}: {fault}")));
    let counts =
        models.fold((0, 0), |(old, recent), model| (old + model.old_compactions, recent + model.recent_compactions));
    assert!(counts.0 > 100 && counts.1 > 100, "the seeds must need both kinds of compactions: {counts:?}");
}

/// The rule of 1.0.0 after a restart, which knew neither the age of the history nor the cause of a full disk.
fn rule_of_thresholds(space: Space, marks: Marks) -> Option<Cut> {
    let Footprint { used, live } = space.size;
    let spare = (live < space.bytes_max / 100 * 90).then(|| space.bytes_max - live)?;
    let start = (space.bytes_max / 100 * 75).max(live + spare / 2);
    let goal = (space.bytes_max / 100 * 65).max(live + spare / 4);
    let share = (used >= start).then(|| (used - goal) as f64 / space.size.history() as f64)?;
    Some(Cut { space, share, revision_max: marks.current })
}

#[test]
fn the_model_finds_the_faults_of_fixed_thresholds() {
    let faults = Vec::from_iter((0..500).filter_map(|seed| run(rule_of_thresholds, seed).err()));
    for fault in ["a delete has ended its own undo", "recent history went while writes fit"] {
        assert!(faults.contains(&fault), "{fault}");
    }
    let crowded = |rule| {
        let mut model = Model { values: vec![0; 5], ..Model::default() };
        (0..40).try_for_each(|number| model.put(rule, number % 5, 1_000))?;
        model.other_bytes = LIMIT_BYTES - 45_000;
        model.settle(rule, 0)
    };
    assert_eq!((crowded(rule_of_thresholds), crowded(decide)), (Err("recent history went while writes fit"), Ok(())));
}

#[test]
fn keeps_as_much_history_as_fits() {
    let all_old = Marks { compacted: 1, old: 9, full_since: 8, last_put: 9, current: 9 };
    let all_recent = Marks { old: 0, ..all_old };
    for (used, live, wanted, marks, expected) in [
        (749, 400, 0, all_old, None),
        (750, 400, 0, all_old, Some(650)),
        (899, 800, 0, all_old, None),
        (900, 800, 0, all_old, Some(850)),
        (999, 200, 0, all_recent, None),
        (1_000, 200, 0, all_recent, Some(900)),
        (1_000, 200, 0, Marks { full_since: 9, ..all_recent }, None),
        (899, 100, 100, all_recent, None),
        (900, 100, 100, all_recent, Some(800)),
        (1_000, 898, 100, all_recent, Some(899)),
        (1_000, 900, 100, all_old, None),
    ] {
        let space = Space { limit: Limit::Quota, bytes_max: 1_000, size: Footprint { used, live }, wanted };
        let left = |cut: Cut| used - (cut.share * (used - live) as f64).round() as u64;
        assert_eq!(decide(space, marks).map(left), expected, "{space:?}");
    }
}
