//! Prints a plan and the result of writing it, as text or as JSON.

use std::io;

use super::{
    batches::{Obstacle, Outcome},
    commit::ChangedKey,
    plan::Plan,
    step::{Action, InUse, Step},
};
use crate::{
    api::{entry_json, json_write},
    cli::{
        keys::{
            target::Target,
            text::{shown, write_object},
        },
        output::{terminal, write, write_error},
    },
};

/// The command that has made a plan.
#[derive(Clone, Copy, Debug)]
pub(super) enum Purpose<'a> {
    Revert(i64),
    Import,
    Copy { from: &'a Target, to: &'a Target, past: Option<i64> },
    Move { from: &'a Target, to: &'a Target },
}

impl Purpose<'_> {
    /// Returns true if the command has the option `--steps`.
    pub(super) fn has_steps(self) -> bool {
        matches!(self, Purpose::Revert(_) | Purpose::Import)
    }

    /// Returns the option that a second run needs. A relative time would select another revision.
    pub(super) fn same_state(self) -> String {
        self.past().map(|revision| format!(" with --revision {revision}")).unwrap_or_default()
    }

    fn past(self) -> Option<i64> {
        match self {
            Purpose::Revert(revision) => Some(revision),
            Purpose::Copy { past, .. } => past,
            Purpose::Import | Purpose::Move { .. } => None,
        }
    }

    fn heading(self) -> String {
        let name = |target: &Target| terminal::field(&shown(target.name()));
        match self {
            Purpose::Revert(revision) => format!("Revert to revision {revision}"),
            Purpose::Import => "Import".to_owned(),
            Purpose::Copy { from, to, past: None } => format!("Copy {} to {}", name(from), name(to)),
            Purpose::Copy { from, to, past: Some(past) } => {
                format!("Copy {} at revision {past} to {}", name(from), name(to))
            }
            Purpose::Move { from, to } => format!("Move {} to {}", name(from), name(to)),
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Report<'a> {
    pub(super) purpose: Purpose<'a>,
    pub(super) is_json: bool,
}

impl Report<'_> {
    pub(super) fn step(self, step: &Step) -> io::Result<()> {
        if self.is_json {
            return write_object(|object| {
                object.string("type", step.action.name());
                entry_json::write_key(object, &step.key);
                if step.has_ended_lease {
                    json_write::bool(object.name("lease_ended"), true);
                }
                match step.in_use {
                    Some(InUse::Lease) => object.string("in_use", "lease"),
                    Some(InUse::Lock) => object.string("in_use", "lock"),
                    None => {}
                }
            });
        }
        let note = match (step.in_use, step.has_ended_lease, step.action) {
            (Some(InUse::Lease), ..) => "  (it has a live lease)",
            (Some(InUse::Lock), ..) => "  (it belongs to a lock)",
            (None, false, _) => "",
            (None, true, Action::Skip) => "  (its lease has ended)",
            (None, true, _) => "  (without its lease, which has ended)",
        };
        write(format!("{:<6}  {}{note}\n", step.action.name(), terminal::field(&shown(&step.key))).as_bytes())
    }

    pub(super) fn plan(self, plans: &[Plan<'_>], time: Option<&str>) -> io::Result<()> {
        let count = |action| plans.iter().map(|plan| plan.count(action)).sum::<u64>();
        let counts = Action::ALL.map(|action| (action.name(), count(action)));
        if self.is_json {
            return write_object(|object| {
                object.string("type", "plan");
                json_write::number(object.name("revision"), plans[0].revision);
                if let Some(revision) = self.purpose.past() {
                    json_write::number(object.name("to_revision"), revision);
                }
                time.into_iter().for_each(|time| object.string("to_time", time));
                counts.iter().for_each(|(name, count)| json_write::number(object.name(name), *count));
            });
        }
        let counts = counts.iter().filter(|(_, count)| *count > 0).map(|(name, count)| format!("{count} to {name}"));
        let counts = Some(Vec::from_iter(counts).join(", ")).filter(|counts| !counts.is_empty());
        let counts = counts.as_deref().unwrap_or("nothing to change");
        let mut text = format!("{}: {counts}.\n", self.purpose.heading());
        text.extend(time.map(|time| format!("That revision was written at {}.\n", terminal::line(time))));
        if plans.iter().any(|plan| plan.skips_live_keys) {
            text += "To change keys with a live lease and the keys of locks too, add --include-live-keys.\n";
        }
        if plans.iter().any(|plan| plan.skips_ended_leases) {
            text += "To write the skipped keys without a lease, add --drop-ended-leases.\n";
        }
        write(text.as_bytes())
    }

    pub(super) fn obstacle(self, step: &Step, obstacle: &Obstacle) -> io::Result<()> {
        let reason = self.json_obstacle(&step.key, obstacle)?;
        write_error(&format!("error: failed to {} {}: {reason}\n", step.action.name(), shown(&step.key)))
    }

    /// Prints the JSON lines for a plan of `count` writes that has failed as a whole.
    pub(super) fn conflicts(self, previous: i64, keys: &[ChangedKey], count: u64) -> io::Result<()> {
        for (key, revision) in keys {
            self.json_obstacle(key, &if *revision == 0 { Obstacle::Deleted } else { Obstacle::Changed(*revision) })?;
        }
        let revision = keys.iter().map(|(_, revision)| *revision).max().unwrap_or(0);
        let outcome = Outcome { conflicts: count, revision, ..Outcome::default() };
        if self.is_json { self.outcome(previous, &outcome) } else { Ok(()) }
    }

    /// Prints an obstacle if the output is JSON, and returns its description.
    fn json_obstacle(self, key: &[u8], obstacle: &Obstacle) -> io::Result<String> {
        let (kind, reason) = match obstacle {
            Obstacle::Changed(revision) => ("conflict", format!("it was changed meanwhile, at revision {revision}")),
            Obstacle::Deleted => ("conflict", "it was deleted meanwhile".to_owned()),
            Obstacle::LeaseEnded => ("conflict", "its lease has ended meanwhile".to_owned()),
            Obstacle::TooLarge(error) => ("too_large", error.to_string()),
        };
        if self.is_json {
            write_object(|object| {
                object.string("type", kind);
                entry_json::write_key(object, key);
                object.string("detail", &reason);
            })?;
        }
        Ok(reason)
    }

    pub(super) fn outcome(self, previous: i64, outcome: &Outcome) -> io::Result<()> {
        if self.is_json {
            return write_object(|object| {
                object.string("type", "result");
                json_write::number(object.name("revision"), outcome.revision.max(previous));
                json_write::number(object.name("written"), outcome.written);
                json_write::number(object.name("failed"), outcome.conflicts + outcome.too_large);
            });
        }
        let text = format!("Wrote {}. The previous state is revision {previous}.\n", changes(outcome.written));
        write(text.as_bytes())
    }
}

pub(super) fn changes(count: u64) -> String {
    format!("{count} {}", if count == 1 { "change" } else { "changes" })
}
