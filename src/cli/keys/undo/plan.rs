//! The steps that give a folder the state of a source.
//!
//! A key whose lease has ended is skipped by default: such keys are locks and registrations of programs that are gone,
//! and without a lease they would stay forever. So is a key of a program that runs: without its key, a lock gets a
//! second holder.

use std::{
    collections::{HashMap, VecDeque},
    io,
    pin::pin,
};

use bytes::Bytes;
use futures_util::TryStreamExt as _;

use super::{
    comparison::{Comparison, Difference, Sides, Size, Source},
    spool::{Spool, SpoolWriter},
    step::{Action, InUse, Step},
};
use crate::{
    base::{proto::mvccpb::KeyValue, sort},
    cli::{
        client::{Client, CommandError, leases, locks},
        keys::text::shown,
    },
    service::lock_key::LockProof,
};

/// Maximum size of the steps that stay in memory, in bytes. A larger plan goes to a temporary file. If that fails, it
/// is computed again from the same revisions, which fails if they are compacted in between.
const KEPT_STEPS_BYTES_MAX: usize = 16 << 20;

/// Maximum number of keys that a copy of a folder can leave out.
const UNTOUCHED_KEYS_MAX: usize = 10_000;

/// Maximum number of differences whose leases and locks are looked up together.
const UPCOMING_MAX: usize = 1_000;
/// Size of such differences after which no further one is added, in bytes.
const UPCOMING_BYTES_MAX: usize = 1 << 20;

/// The treatment of a key that has a lease in the source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Leases {
    /// Any lease is an error.
    Refuse,
    /// An ended lease is an error.
    Keep,
    SkipEnded,
    /// A key whose lease has ended is written without one.
    DropEnded,
    Drop,
}

/// The treatment of a key that is [`InUse`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LiveKeys {
    Include,
    Skip,
    /// The key of a lock is an error on either side, and so is a change of a key with a lease.
    Refuse,
    /// Only the key of a lock is an error. The other keys of a move keep their leases.
    RefuseLocks,
}

/// The state that a command writes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Goal<'a> {
    pub(super) sides: Sides<'a>,
    /// True if keys that the source lacks are deleted.
    pub(super) deletes: bool,
    pub(super) leases: Leases,
    pub(super) live_keys: LiveKeys,
}

impl<'a> Goal<'a> {
    fn compare(&self, client: &'a Client, revision: i64) -> Comparison<'a> {
        Comparison::new(client, self.sides, revision).dropping_leases(self.leases == Leases::Drop)
    }
}

/// A complete plan.
#[derive(Debug)]
pub(super) struct Plan<'a> {
    /// Revision of the store that the plan is based on.
    pub(super) revision: i64,
    /// Number of steps for each [`Action`].
    counts: [u64; 4],
    /// True if a step is skipped because its lease has ended.
    pub(super) skips_ended_leases: bool,
    /// True if a step is skipped because its key is in use.
    pub(super) skips_live_keys: bool,
    /// Size of the keys and values that the steps write.
    pub(super) bytes: u64,
    /// Sizes of the source and of the current keys.
    pub(super) sizes: [Size; 2],
    /// Keys that differ from the source but stay as they are, or `None` above [`UNTOUCHED_KEYS_MAX`].
    pub(super) untouched: Option<Vec<Bytes>>,
    /// True if a written key ends in a slash. On `/kv`, that name stands for a folder.
    pub(super) has_folder_name: bool,
    /// Largest step that writes.
    pub(super) largest: Option<Step>,
    /// All steps that write, unless they exceed [`KEPT_STEPS_BYTES_MAX`].
    kept: Option<Vec<Step>>,
    /// Index of the next step in `kept`.
    returned: usize,
    /// All steps of a larger plan. The writes of a revert can cause the compaction of the revision that it restores.
    spool: Option<Spool>,
    /// Number of remaining steps that free space, in a larger plan.
    freeing_steps: u64,
    planner: Planner<'a>,
}

impl<'a> Plan<'a> {
    /// Compares the keys at a revision, or the current ones for 0, with the goal, and passes each step to `show`.
    pub(super) async fn new(
        client: &'a Client,
        goal: Goal<'a>,
        revision: i64,
        mut show: impl FnMut(&Step) -> io::Result<()>,
    ) -> Result<Plan<'a>, CommandError> {
        let (comparison, untouched) = (goal.compare(client, revision), Some(Vec::new()));
        let mut planner = Planner {
            client,
            goal,
            comparison,
            upcoming: VecDeque::new(),
            untouched,
            live_leases: HashMap::new(),
            locks: HashMap::new(),
        };
        let (mut counts, mut largest, mut kept, mut bytes) = ([0; 4], None::<Step>, Some(Vec::new()), 0);
        let (mut freeing_steps, mut skips_ended_leases, mut skips_live_keys) = (0, false, false);
        let (mut spool, mut data_bytes, mut has_folder_name) = (None, 0, false);
        while let Some(step) = planner.next().await? {
            show(&step)?;
            counts[step.action as usize] += 1;
            if step.action == Action::Skip {
                skips_ended_leases |= step.has_ended_lease && goal.leases == Leases::SkipEnded;
                skips_live_keys |= step.in_use.is_some();
                planner.leave(&step.key);
                continue;
            }
            data_bytes += (step.key.len() + step.value.len()) as u64;
            has_folder_name |= step.key.ends_with(b"/");
            freeing_steps += u64::from(step.frees_space);
            if largest.as_ref().is_none_or(|largest| largest.bytes() < step.bytes()) {
                largest = Some(step.clone());
            }
            bytes = step.bytes().saturating_add(bytes);
            if let Some(earlier) = kept.take_if(|_| bytes > KEPT_STEPS_BYTES_MAX) {
                spool = SpoolWriter::create(&earlier).ok();
            }
            spool = spool.and_then(|spool| spool.with(&step).ok());
            if let Some(kept) = &mut kept {
                kept.push(step);
            }
        }
        planner.comparison.check_name().await?;
        let (revision, sizes) = (planner.comparison.revision(), planner.comparison.sizes());
        match &mut kept {
            Some(kept) => sort::by_key(kept, |step| !step.frees_space),
            None => planner.restart(revision),
        }
        let spool = spool.and_then(|spool| spool.finish().ok());
        Ok(Plan {
            revision,
            counts,
            skips_ended_leases,
            skips_live_keys,
            bytes: data_bytes,
            sizes,
            untouched: planner.untouched.take(),
            has_folder_name,
            largest,
            kept,
            returned: 0,
            spool,
            freeing_steps,
            planner,
        })
    }

    pub(super) fn goal(&self) -> Goal<'a> {
        self.planner.goal
    }

    pub(super) fn count(&self, action: Action) -> u64 {
        self.counts[action as usize]
    }

    /// Returns the number of steps that write.
    pub(super) fn writes(&self) -> u64 {
        self.counts.iter().sum::<u64>() - self.count(Action::Skip)
    }

    /// Returns the leases that the steps attach their keys to.
    pub(super) fn leases(&self) -> impl Iterator<Item = i64> {
        self.planner.live_leases.iter().filter(|(_, is_live)| **is_live).map(|(lease, _)| *lease)
    }

    /// Passes all steps that write to `visit`, without reading the store. Fails if the plan has no copy of them.
    pub(super) fn visit_copy(&mut self, visit: &mut dyn FnMut(&Step) -> io::Result<()>) -> io::Result<()> {
        if let Some(kept) = &self.kept {
            return kept.iter().try_for_each(visit);
        }
        let spool =
            self.spool.as_mut().ok_or_else(|| io::Error::other("the plan did not fit into a temporary file"))?;
        spool.rewind()?;
        while let Some(step) = spool.next()? {
            visit(&step)?;
        }
        Ok(())
    }

    /// Returns the next step that writes, or `None` after the last one.
    pub(super) async fn next_write(&mut self) -> Result<Option<Step>, CommandError> {
        if let Some(kept) = &self.kept {
            self.returned += 1;
            return Ok(kept.get(self.returned - 1).cloned());
        }
        loop {
            let step = match &mut self.spool {
                Some(spool) => spool.next().map_err(unreadable)?,
                None => self.planner.next().await?,
            };
            match step {
                Some(Step { action: Action::Skip, .. }) => {}
                Some(step) if step.frees_space != (self.freeing_steps > 0) => {}
                Some(step) if step.frees_space => {
                    self.freeing_steps -= 1;
                    if self.freeing_steps == 0 {
                        self.planner.restart(self.revision);
                        self.spool.iter_mut().try_for_each(Spool::rewind).map_err(unreadable)?;
                    }
                    return Ok(Some(step));
                }
                step => return Ok(step),
            }
        }
    }
}

fn unreadable(error: io::Error) -> CommandError {
    CommandError::Failed(format!("cannot read the plan from its temporary file: {error}"))
}

/// Converts differences to steps.
#[derive(Debug)]
struct Planner<'a> {
    client: &'a Client,
    goal: Goal<'a>,
    comparison: Comparison<'a>,
    /// The next differences. Their leases are in `live_leases`, and their locks in `locks`.
    upcoming: VecDeque<Difference>,
    untouched: Option<Vec<Bytes>>,
    /// True for each lease that existed when it was first needed. A second pass must give the same steps.
    live_leases: HashMap<i64, bool>,
    /// For each version of a key that has the form of a lock's key, true if it is one. A compaction can change the answer.
    locks: HashMap<(Bytes, i64), bool>,
}

impl Planner<'_> {
    fn restart(&mut self, revision: i64) {
        self.comparison = self.goal.compare(self.client, revision);
        self.upcoming.clear();
    }

    fn leave(&mut self, key: &[u8]) {
        self.untouched.take_if(|keys| keys.len() == UNTOUCHED_KEYS_MAX);
        // A slice of the page would keep all its values in memory.
        self.untouched.iter_mut().for_each(|keys| keys.push(Bytes::copy_from_slice(key)));
    }

    async fn next(&mut self) -> Result<Option<Step>, CommandError> {
        while let Some(difference) = self.next_difference().await? {
            let (source, current) = match difference {
                Difference::OnlyInSource(source) => (Some(source), None),
                Difference::Changed { source, current } => (Some(source), Some(current)),
                Difference::OnlyCurrent(current) => (None, Some(current)),
            };
            self.check_unused(source.as_ref(), current.as_ref())?;
            let step = match (&source, &current) {
                (Some(source), current) => self.put(source.clone(), current.as_ref())?,
                (None, current) => current.as_ref().filter(|_| self.goal.deletes).map(delete),
            };
            let Some(step) = step else { continue };
            let in_use = self.in_use(&step, source.as_ref(), current.as_ref());
            return Ok(Some(if in_use.is_some() { Step { action: Action::Skip, in_use, ..step } } else { step }));
        }
        Ok(None)
    }

    async fn next_difference(&mut self) -> Result<Option<Difference>, CommandError> {
        if self.upcoming.is_empty() {
            let mut bytes = 0;
            while self.upcoming.len() < UPCOMING_MAX
                && bytes < UPCOMING_BYTES_MAX
                && let Some(difference) = self.comparison.next().await?
            {
                let entries = difference.sides().into_iter().flatten();
                bytes += entries.map(|entry| entry.key.len() + entry.value.len()).sum::<usize>();
                self.upcoming.push_back(difference);
            }
            self.look_up_leases().await?;
            self.look_up_locks().await?;
        }
        Ok(self.upcoming.pop_front())
    }

    async fn look_up_leases(&mut self) -> Result<(), CommandError> {
        if self.goal.leases == Leases::Drop {
            return Ok(());
        }
        let needed = self.upcoming.iter().filter_map(|difference| Some(difference.sides()[0]?.lease));
        let unknown = sort::set(needed.filter(|lease| *lease != 0 && !self.live_leases.contains_key(lease)));
        let mut statuses = pin!(leases::statuses(self.client, Vec::from_iter(unknown), false));
        while let Some(status) = statuses.try_next().await? {
            self.live_leases.insert(status.id, leases::exists(&status));
        }
        Ok(())
    }

    async fn look_up_locks(&mut self) -> Result<(), CommandError> {
        if self.goal.live_keys == LiveKeys::Include {
            return Ok(());
        }
        let states = [self.goal.sides.source, Source::Revision(self.comparison.revision())];
        let mut unknown = Vec::new();
        for (entry, state) in self.upcoming.iter().flat_map(|difference| difference.sides().into_iter().zip(states)) {
            // The store cannot decide for the entry of a backup or a file.
            if let (Some(entry), Source::Revision(revision)) = (entry, state)
                && locks::proof(entry).is_some_and(|proof| proof != LockProof::Complete)
                && !self.locks.contains_key(&version(entry))
            {
                unknown.push((entry, revision));
            }
        }
        let are_locks = locks::are_locks(self.client, &unknown).await?;
        self.locks.extend(unknown.into_iter().map(|(entry, _)| version(entry)).zip(are_locks));
        Ok(())
    }

    /// Fails if the goal refuses keys that are in use, and one side of a difference is such a key.
    fn check_unused(&self, source: Option<&KeyValue>, current: Option<&KeyValue>) -> Result<(), CommandError> {
        if matches!(self.goal.live_keys, LiveKeys::Include | LiveKeys::Skip) {
            return Ok(());
        }
        let refuse = |entry: &KeyValue, problem: &str| {
            let key = shown(&entry.key);
            Err(CommandError::No(format!(
                "nothing was written, because {key} {problem}. To include such keys, add --include-live-keys"
            )))
        };
        for (entry, state) in
            [(source, self.goal.sides.source), (current, Source::Revision(self.comparison.revision()))]
        {
            if let Some(entry) = entry
                && self.is_lock(entry, state)
            {
                return refuse(entry, "belongs to a lock");
            }
        }
        match current {
            Some(entry) if entry.lease != 0 && self.goal.live_keys == LiveKeys::Refuse => {
                refuse(entry, "has a live lease")
            }
            _ => Ok(()),
        }
    }

    /// Returns the reason to leave a key to its owner. A key with a lease proves that the lease exists.
    fn in_use(&self, step: &Step, source: Option<&KeyValue>, current: Option<&KeyValue>) -> Option<InUse> {
        if self.goal.live_keys != LiveKeys::Skip {
            return None;
        }
        let now = Source::Revision(self.comparison.revision());
        let is_file = matches!(self.goal.sides.source, Source::File(_));
        // `NAME/0` may be the only item of a list. It is restored or imported, unless that replaces another such key.
        let may_be_data = |entry: &KeyValue| matches!(locks::proof(entry), Some(LockProof::Missing(_)));
        let is_replaced = !is_file && source.is_some_and(may_be_data);
        let current = current.filter(|entry| !may_be_data(entry) || source.is_none() || is_replaced);
        // The lock of an ended lease is no longer in use, and has its own option.
        let source = source.filter(|entry| !(step.has_ended_lease || is_file || may_be_data(entry)));
        for (entry, state) in [(current, now), (source, self.goal.sides.source)] {
            if let Some(entry) = entry
                && self.is_lock(entry, state)
            {
                return Some(InUse::Lock);
            }
        }
        (step.previous_lease != 0 && step.previous_lease != step.lease).then_some(InUse::Lease)
    }

    fn is_lock(&self, entry: &KeyValue, state: Source<'_>) -> bool {
        match (locks::proof(entry), state) {
            (Some(LockProof::Complete), _) => true,
            (Some(_), Source::Revision(_)) => self.locks.get(&version(entry)) == Some(&true),
            _ => false,
        }
    }

    fn put(&mut self, source: KeyValue, current: Option<&KeyValue>) -> Result<Option<Step>, CommandError> {
        let source = if self.goal.leases == Leases::Drop { KeyValue { lease: 0, ..source } } else { source };
        let has_ended_lease = source.lease != 0 && self.live_leases.get(&source.lease) == Some(&false);
        self.check_lease(&source, has_ended_lease)?;
        let Sides { origin, target, .. } = self.goal.sides;
        let key = match origin.name() == target.name() {
            true => source.key,
            false => [target.name(), origin.relative(&source.key)].concat().into(),
        };
        let action = match current {
            // Only the lease differs, and the old one cannot return.
            Some(current) if has_ended_lease && current.value == source.value => {
                self.leave(&key);
                return Ok(None);
            }
            _ if has_ended_lease && self.goal.leases == Leases::SkipEnded => Action::Skip,
            Some(_) => Action::Update,
            None => Action::Create,
        };
        let lease = if has_ended_lease { 0 } else { source.lease };
        let frees_space = current.is_some_and(|current| current.value.len() > source.value.len());
        let (revision, previous_lease) = current.map_or((0, 0), |current| (current.mod_revision, current.lease));
        Ok(Some(Step {
            action,
            key,
            value: source.value,
            lease,
            previous_lease,
            revision,
            has_ended_lease,
            in_use: None,
            frees_space,
        }))
    }

    fn check_lease(&self, source: &KeyValue, has_ended: bool) -> Result<(), CommandError> {
        let problem = match (self.goal.leases, has_ended) {
            (Leases::Refuse | Leases::Keep, true) => {
                "a lease that has ended. To copy it without one, use cp --leases drop"
            }
            (Leases::Refuse, false) if source.lease != 0 => {
                "a lease. Add --leases keep if the copy must expire with it, or --leases drop if it must stay"
            }
            _ => return Ok(()),
        };
        Err(CommandError::Failed(format!("nothing was written, because {} has {problem}", shown(&source.key))))
    }
}

fn version(entry: &KeyValue) -> (Bytes, i64) {
    (entry.key.clone(), entry.mod_revision)
}

fn delete(current: &KeyValue) -> Step {
    Step {
        action: Action::Delete,
        key: current.key.clone(),
        value: Bytes::new(),
        lease: 0,
        previous_lease: current.lease,
        revision: current.mod_revision,
        has_ended_lease: false,
        in_use: None,
        frees_space: true,
    }
}
