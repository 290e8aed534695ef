//! The steps that give a folder the state of a source.
//!
//! A key whose lease has ended is skipped by default: such keys are locks and registrations of programs that are gone,
//! and without a lease they would stay forever.

use std::{collections::HashMap, io};

use bytes::Bytes;

use super::{
    comparison::{Comparison, Difference, Source},
    spool::{Spool, SpoolWriter},
    step::{Action, Step},
};
use crate::{
    cli::{
        client::{Client, CommandError, leases},
        keys::target::Target,
    },
    proto::mvccpb::KeyValue,
    sort,
};

/// Maximum size of the steps that stay in memory, in bytes. A larger plan goes to a temporary file. If that fails, it
/// is computed again from the same revisions, which fails if they are compacted in between.
const KEPT_STEPS_BYTES_MAX: usize = 16 << 20;

/// The state that a command writes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Goal<'a> {
    pub(super) target: &'a Target,
    pub(super) source: Source<'a>,
    /// True if keys that the source lacks are deleted.
    pub(super) deletes: bool,
    /// True if keys whose lease has ended are written without a lease.
    pub(super) drops_ended_leases: bool,
}

/// A complete plan.
#[derive(Debug)]
pub(super) struct Plan<'a> {
    /// Revision of the store that the plan is based on.
    pub(super) revision: i64,
    /// Number of steps for each [`Action`].
    counts: [u64; 4],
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
        let comparison = Comparison::new(client, goal.target, goal.source, revision);
        let mut planner = Planner { client, goal, comparison, live_leases: HashMap::new() };
        let (mut counts, mut largest, mut kept, mut bytes) = ([0; 4], None::<Step>, Some(Vec::new()), 0);
        let mut freeing_steps = 0;
        let mut spool = None;
        while let Some(step) = planner.next().await? {
            show(&step)?;
            counts[step.action as usize] += 1;
            if step.action == Action::Skip {
                continue;
            }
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
        let revision = planner.comparison.revision();
        match &mut kept {
            Some(kept) => sort::by_key(kept, |step| !step.frees_space),
            None => planner.restart(revision),
        }
        let spool = spool.and_then(|spool| spool.finish().ok());
        Ok(Plan { revision, counts, largest, kept, returned: 0, spool, freeing_steps, planner })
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
    /// True for each lease that existed when it was first needed. A second pass must give the same steps.
    live_leases: HashMap<i64, bool>,
}

impl Planner<'_> {
    fn restart(&mut self, revision: i64) {
        self.comparison = Comparison::new(self.client, self.goal.target, self.goal.source, revision);
    }

    async fn next(&mut self) -> Result<Option<Step>, CommandError> {
        while let Some(difference) = self.comparison.next().await? {
            let step = match difference {
                Difference::OnlyInSource(source) => self.put(source, None).await?,
                Difference::Changed { source, current } => self.put(source, Some(current)).await?,
                Difference::OnlyCurrent(current) => self.goal.deletes.then(|| Step {
                    action: Action::Delete,
                    key: current.key,
                    value: Bytes::new(),
                    lease: 0,
                    previous_lease: current.lease,
                    revision: current.mod_revision,
                    has_ended_lease: false,
                    frees_space: true,
                }),
            };
            if step.is_some() {
                return Ok(step);
            }
        }
        Ok(None)
    }

    async fn put(&mut self, source: KeyValue, current: Option<KeyValue>) -> Result<Option<Step>, CommandError> {
        let has_ended_lease = source.lease != 0 && !self.is_live(source.lease).await?;
        let action = match &current {
            // Only the lease differs, and the old one cannot return.
            Some(current) if has_ended_lease && current.value == source.value => return Ok(None),
            _ if has_ended_lease && !self.goal.drops_ended_leases => Action::Skip,
            Some(_) => Action::Update,
            None => Action::Create,
        };
        let lease = if has_ended_lease { 0 } else { source.lease };
        let frees_space = current.as_ref().is_some_and(|current| current.value.len() > source.value.len());
        let (revision, previous_lease) = current.map_or((0, 0), |current| (current.mod_revision, current.lease));
        Ok(Some(Step {
            action,
            key: source.key,
            value: source.value,
            lease,
            previous_lease,
            revision,
            has_ended_lease,
            frees_space,
        }))
    }

    async fn is_live(&mut self, lease: i64) -> Result<bool, CommandError> {
        if let Some(is_live) = self.live_leases.get(&lease) {
            return Ok(*is_live);
        }
        let is_live = leases::exists(&leases::status(self.client, lease, false).await?);
        self.live_leases.insert(lease, is_live);
        Ok(is_live)
    }
}
