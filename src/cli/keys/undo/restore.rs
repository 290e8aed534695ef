//! The dialog of `revert` and `import`: shows the plan, asks, writes, and reports the result.

use std::io::{self, IsTerminal as _};

use clap::Args;

use super::{
    apply::{Obstacle, Outcome, Writer, try_out},
    comparison::Source,
    plan::{Goal, Plan},
    rescue::rescue,
    step::{Action, InUse, Step},
};
use crate::{
    api::{entry_json, json_write},
    cli::{
        client::{Client, CommandError},
        keys::{
            del::confirm,
            target::Target,
            text::{shown, write_object},
        },
        output::{terminal, write, write_error},
    },
};

/// Above this many writes, a terminal shows the previous revision before the first one.
const ANNOUNCED_WRITES_MIN: u64 = 100;

/// Options of the commands that write a plan.
#[derive(Args, Clone, Debug)]
pub(super) struct RestoreFlags<const LAZY: bool = true> {
    /// Do not ask for confirmation.
    #[arg(long)]
    yes: bool,

    /// Show what would change, and write nothing.
    #[arg(long)]
    dry_run: bool,

    /// Also write keys whose lease has ended. They get no lease, so they never expire.
    #[arg(long)]
    drop_ended_leases: bool,

    /// Also delete and overwrite keys with a live lease, and the keys of locks. A lock may then get a second holder.
    #[arg(long)]
    include_live_keys: bool,

    /// Accept an empty name, which stands for all keys of the store.
    #[arg(long)]
    all_keys: bool,

    /// Print the steps, the conflicts and the result as JSON.
    #[arg(long)]
    json: bool,
}

impl RestoreFlags {
    /// Fails unless the command may run. `uses_stdin` is true if standard input is not free for an answer.
    pub(super) fn check(&self, target: &Target, uses_stdin: bool) -> Result<(), CommandError> {
        target.check_named(self.all_keys)?;
        if self.yes || self.dry_run || (!uses_stdin && io::stdin().is_terminal()) {
            return Ok(());
        }
        Err(CommandError::Failed(
            "nothing was written, because there is no terminal to ask for confirmation. Add --dry-run to see the \
             changes, or --yes to write them"
                .into(),
        ))
    }

    /// Gives each target the state of its source, which was written at `time`. `deletes` is true if keys that a source
    /// lacks are deleted.
    pub(super) async fn restore(
        &self,
        client: &Client,
        parts: &[(&Target, Source<'_>)],
        time: Option<&str>,
        deletes: bool,
    ) -> Result<(), CommandError> {
        let (drops_ended_leases, includes_live_keys) = (self.drop_ended_leases, self.include_live_keys);
        let goals = Vec::from_iter(parts.iter().map(|&(target, source)| Goal {
            target,
            source,
            deletes,
            drops_ended_leases,
            includes_live_keys,
        }));
        // As `Output`, a closed pipe would count as success.
        self.run(client, &goals, time).await.map_err(|error| match error {
            CommandError::Output(_) if !self.dry_run => CommandError::Failed(error.to_string()),
            error => error,
        })
    }

    async fn run(&self, client: &Client, goals: &[Goal<'_>], time: Option<&str>) -> Result<(), CommandError> {
        let (Some(goal), mut plans) = (goals.first(), Vec::<Plan<'_>>::new()) else { return Ok(()) };
        for goal in goals {
            let revision = plans.first().map_or(0, |first| first.revision);
            plans.push(Plan::new(client, *goal, revision, |step| self.show_step(step)).await?);
        }
        self.show_plan(&plans, goal.source, time)?;
        let (revision, writes) = (plans[0].revision, plans.iter().map(Plan::writes).sum());
        let Some(largest) = plans
            .iter()
            .filter_map(|plan| plan.largest.as_ref())
            .max_by_key(|step| step.bytes())
            .filter(|_| !self.dry_run)
        else {
            return Ok(());
        };
        // Unlike the history, a file can be corrected, so it is refused as a whole.
        if let Source::File(_) = goal.source {
            try_out(client, largest).await.map_err(|error| {
                let key = shown(&largest.key);
                CommandError::Failed(format!("nothing was written, because {key} cannot be written: {error}"))
            })?;
        }
        if !self.yes && !confirm(&format!("Write {}? [y/N] ", changes(writes)))? {
            return Err(CommandError::No("nothing was written".into()));
        }
        // An interruption prints nothing, and a second run would name the half-written state.
        if writes > ANNOUNCED_WRITES_MIN && io::stderr().is_terminal() {
            write_error(&format!("Writing. The previous state is revision {revision}.\n"))?;
        }
        let mut writer = Writer::new(client, |step: &Step, obstacle: &Obstacle| self.show_obstacle(step, obstacle));
        let written = writer.write_plans(&mut plans).await;
        let outcome = writer.outcome;
        if let Err(error) = written {
            let option = match goal.source {
                // A relative time would select another revision.
                Source::Revision(revision) | Source::Backup(revision, _) => format!(" with --revision {revision}"),
                Source::File(_) => String::new(),
            };
            let rescued = rescue(client, goals, &mut plans).await;
            let advice = rescued.unwrap_or_else(|| format!("To continue, run the command again{option}"));
            return Err(CommandError::Failed(format!(
                "{error}\nerror: stopped after {} of {}. {advice}",
                outcome.written,
                changes(writes)
            )));
        }
        self.show_outcome(&plans[0], &outcome)?;
        let problem = format!("{} of {} not written", outcome.conflicts + outcome.too_large, changes(writes));
        match outcome {
            Outcome { too_large: 1.., .. } => Err(CommandError::Failed(problem)),
            Outcome { conflicts: 1.., .. } => Err(CommandError::No(format!(
                "{problem}, because of newer changes. To overwrite them, run the command again"
            ))),
            _ => Ok(()),
        }
    }

    fn show_step(&self, step: &Step) -> io::Result<()> {
        if self.json {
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

    fn show_plan(&self, plans: &[Plan<'_>], source: Source<'_>, time: Option<&str>) -> io::Result<()> {
        let count = |action| plans.iter().map(|plan| plan.count(action)).sum::<u64>();
        let counts = Action::ALL.map(|action| (action.name(), count(action)));
        if self.json {
            return write_object(|object| {
                object.string("type", "plan");
                json_write::number(object.name("revision"), plans[0].revision);
                if let Source::Revision(revision) | Source::Backup(revision, _) = source {
                    json_write::number(object.name("to_revision"), revision);
                }
                time.into_iter().for_each(|time| object.string("to_time", time));
                counts.iter().for_each(|(name, count)| json_write::number(object.name(name), *count));
            });
        }
        let counts = counts.iter().filter(|(_, count)| *count > 0).map(|(name, count)| format!("{count} to {name}"));
        let counts = Some(Vec::from_iter(counts).join(", ")).filter(|counts| !counts.is_empty());
        let counts = counts.as_deref().unwrap_or("nothing to change");
        let mut text = match source {
            Source::Revision(revision) | Source::Backup(revision, _) => {
                format!("Revert to revision {revision}: {counts}.\n")
            }
            Source::File(_) => format!("Import: {counts}.\n"),
        };
        text.extend(time.map(|time| format!("That revision was written at {}.\n", terminal::line(time))));
        if plans.iter().any(|plan| plan.skips_live_keys) {
            text += "To change keys with a live lease and the keys of locks too, add --include-live-keys.\n";
        }
        if plans.iter().any(|plan| plan.skips_ended_leases) {
            text += "To write the skipped keys without a lease, add --drop-ended-leases.\n";
        }
        write(text.as_bytes())
    }

    fn show_obstacle(&self, step: &Step, obstacle: &Obstacle) -> io::Result<()> {
        let (kind, reason) = match obstacle {
            Obstacle::Changed(revision) => ("conflict", format!("it was changed meanwhile, at revision {revision}")),
            Obstacle::Deleted => ("conflict", "it was deleted meanwhile".to_owned()),
            Obstacle::LeaseEnded => ("conflict", "its lease has ended meanwhile".to_owned()),
            Obstacle::TooLarge(error) => ("too_large", error.to_string()),
        };
        if self.json {
            write_object(|object| {
                object.string("type", kind);
                entry_json::write_key(object, &step.key);
                object.string("detail", &reason);
            })?;
        }
        write_error(&format!("error: failed to {} {}: {reason}\n", step.action.name(), shown(&step.key)))
    }

    fn show_outcome(&self, plan: &Plan<'_>, outcome: &Outcome) -> io::Result<()> {
        if self.json {
            return write_object(|object| {
                object.string("type", "result");
                json_write::number(object.name("revision"), outcome.revision.max(plan.revision));
                json_write::number(object.name("written"), outcome.written);
                json_write::number(object.name("failed"), outcome.conflicts + outcome.too_large);
            });
        }
        let text = format!("Wrote {}. The previous state is revision {}.\n", changes(outcome.written), plan.revision);
        write(text.as_bytes())
    }
}

fn changes(count: u64) -> String {
    format!("{count} {}", if count == 1 { "change" } else { "changes" })
}
