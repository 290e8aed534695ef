//! The dialog of `revert`, `import`, `cp` and `mv`: shows the plan, asks, writes, and reports the result.

use std::io::{self, IsTerminal as _};

use clap::Args;

use super::{
    batches::{Obstacle, Outcome, Writer, try_out},
    commit::{Commit, NAMED_KEYS_MAX, Setback},
    forms::Work,
    plan::{Goal, Plan},
    report::{Purpose, Report, changes},
    rescue::{is_compacted, rescue},
    step::Step,
};
use crate::{
    base::{error::ApiError, input::format_bytes},
    cli::{
        client::{Client, ClientError, CommandError, steps::V3_STEPS_MAX},
        keys::{
            del::confirm,
            target::Target,
            text::{shown, without_outcome},
        },
        output::{warn, write_error},
    },
};

/// Above this many writes in steps, a terminal shows the previous revision before the first one.
const ANNOUNCED_WRITES_MIN: u64 = 100;
/// Size of the keys and values that fit into a request with the default limits of any server, in bytes.
const SMALL_BYTES_MAX: u64 = 1 << 20;

/// Options of the commands that write a plan.
#[derive(Args, Clone, Debug)]
pub(super) struct DialogFlags<const LAZY: bool = true> {
    /// Do not ask for confirmation.
    #[arg(long)]
    yes: bool,

    /// Show what would change, and write nothing.
    #[arg(long)]
    dry_run: bool,

    /// Print the steps, the conflicts and the result as JSON.
    #[arg(long)]
    json: bool,
}

/// The task of a command.
#[derive(Debug)]
pub(super) struct Job<'a> {
    pub(super) purpose: Purpose<'a>,
    /// Time of the past revision, if it is known.
    pub(super) time: Option<&'a str>,
    /// At least one goal.
    pub(super) goals: Vec<Goal<'a>>,
    /// The names that must not change after the preview.
    pub(super) guarded: Vec<&'a Target>,
    /// Revision that the preview shows, or 0 for the current one.
    pub(super) revision: i64,
    /// True if the write may take several revisions.
    pub(super) in_steps: bool,
}

impl DialogFlags {
    /// Fails unless the command may run. `uses_stdin` is true if standard input is not free for an answer.
    pub(super) fn check(&self, uses_stdin: bool) -> Result<(), CommandError> {
        if self.yes || self.dry_run || (!uses_stdin && io::stdin().is_terminal()) {
            return Ok(());
        }
        Err(CommandError::Failed(
            "nothing was written, because there is no terminal to ask for confirmation. Add --dry-run to see the \
             changes, or --yes to write them"
                .into(),
        ))
    }

    pub(super) async fn run(&self, client: &Client, job: Job<'_>) -> Result<(), CommandError> {
        // As `Output`, a closed pipe would count as success.
        self.plan_and_write(client, job).await.map_err(|error| match error {
            CommandError::Output(_) if !self.dry_run => CommandError::Failed(error.to_string()),
            error => error,
        })
    }

    async fn plan_and_write(&self, client: &Client, job: Job<'_>) -> Result<(), CommandError> {
        let (report, mut plans) = (Report { purpose: job.purpose, is_json: self.json }, Vec::<Plan<'_>>::new());
        for goal in job.goals {
            let revision = plans.first().map_or(job.revision, |first| first.revision);
            plans.push(Plan::new(client, goal, revision, |step| report.step(step)).await?);
        }
        report.plan(&plans, job.time)?;
        let mut work = Work { plans, guarded: job.guarded, is_move: matches!(job.purpose, Purpose::Move { .. }) };
        let size = work.size();
        if size.keys == 0 {
            return Ok(());
        }
        match (self.dry_run, job.in_steps) {
            (false, false) => self.write_at_once(client, report, &mut work).await,
            (false, true) => self.write_in_steps(client, report, &mut work).await,
            (true, _) => {
                let may_not_fit = !job.in_steps && (size.keys > V3_STEPS_MAX as u64 || size.bytes > SMALL_BYTES_MAX);
                // Other errors do not matter here: a dry run needs no permission to write.
                if may_not_fit && let Err(Setback::TooLarge(limit)) = Commit::new(client).try_out(&mut work).await {
                    warn(too_large(job.purpose, &work, &limit));
                }
                Ok(())
            }
        }
    }

    fn ask(&self, work: &Work<'_>) -> Result<(), CommandError> {
        if self.yes || confirm(&format!("Write {}? [y/N] ", changes(work.size().keys)))? {
            return Ok(());
        }
        Err(CommandError::No("nothing was written".into()))
    }

    async fn write_at_once(
        &self,
        client: &Client,
        report: Report<'_>,
        work: &mut Work<'_>,
    ) -> Result<(), CommandError> {
        let mut commit = Commit::new(client);
        let mut written = if self.yes { Ok(0) } else { commit.try_out(work).await.map(|()| 0) };
        if written.is_ok() {
            self.ask(work)?;
            written = commit.write(work).await;
        }
        let (purpose, count) = (report.purpose, work.size().keys);
        let again = format!("run the command again{}", purpose.same_state());
        let (kind, problem, advice): (fn(String) -> CommandError, _, _) = match written {
            Ok(revision) => {
                return Ok(
                    report.outcome(work.revision(), &Outcome { written: count, revision, ..Outcome::default() })?
                );
            }
            Err(Setback::Changed(keys)) => {
                report.conflicts(work.revision(), &keys, count)?;
                let mut names = Vec::from_iter(keys.iter().map(|(key, revision)| match revision {
                    0 => format!("{} (deleted)", shown(key)),
                    _ => format!("{} (revision {revision})", shown(key)),
                }));
                names.extend((keys.len() >= NAMED_KEYS_MAX).then(|| "and maybe more".to_owned()));
                let names = if names.is_empty() { String::new() } else { format!(": {}", names.join(", ")) };
                let mut advice = format!("To see the new plan, {again}");
                if purpose.has_steps() {
                    advice += ". If other keys of the folder change all the time, add --steps";
                }
                let problem = format!("nothing was written, because keys have changed since the preview{names}");
                (CommandError::No, problem, Some(advice))
            }
            // The conditions hold, so the source exists.
            Err(Setback::Failed(CommandError::Client(ClientError::Refused { status: 404, .. }))) => {
                let problem = "nothing was written, because a lease has ended since the preview".to_owned();
                (CommandError::No, problem, Some(format!("To see the new plan, {again}")))
            }
            Err(Setback::Compacted) => {
                let problem = "nothing was written, because the history was compacted after the preview".to_owned();
                (CommandError::Failed, problem, Some(format!("To see the new plan, {again}")))
            }
            Err(Setback::Failed(error)) => {
                let is_denied = matches!(&error, CommandError::Client(error) if error.is(&ApiError::PermissionDenied));
                let problem = format!("nothing was written: {}", without_outcome(&error.to_string()));
                (CommandError::Failed, problem, needed_permissions(purpose, work).filter(|_| is_denied))
            }
            Err(Setback::TooLarge(limit)) => (
                CommandError::Failed,
                format!("nothing was written, because {}", too_large(purpose, work, &limit)),
                None,
            ),
            Err(Setback::Unknown(error)) => {
                let advice = format!("All changes were written, or none. To see which, {again}");
                (CommandError::Failed, error, Some(advice))
            }
        };
        Err(kind(match rescued(client, purpose, work).await.or(advice) {
            Some(advice) => format!("{problem}. {advice}"),
            None => problem,
        }))
    }

    async fn write_in_steps(
        &self,
        client: &Client,
        report: Report<'_>,
        work: &mut Work<'_>,
    ) -> Result<(), CommandError> {
        let (revision, writes) = (work.revision(), work.size().keys);
        // Unlike the history, a file can be corrected, so it is refused as a whole.
        if let (Purpose::Import, Some(largest)) = (report.purpose, work.largest()) {
            try_out(client, largest).await.map_err(|error| {
                let key = shown(&largest.key);
                CommandError::Failed(format!("nothing was written, because {key} cannot be written: {error}"))
            })?;
        }
        self.ask(work)?;
        // An interruption prints nothing, and a second run would name the half-written state.
        if writes > ANNOUNCED_WRITES_MIN && io::stderr().is_terminal() {
            write_error(&format!("Writing. The previous state is revision {revision}.\n"))?;
        }
        let mut writer = Writer::new(client, |step: &Step, obstacle: &Obstacle| report.obstacle(step, obstacle));
        let written = writer.write_plans(&mut work.plans).await;
        let outcome = writer.outcome;
        if let Err(error) = written {
            let again = || format!("To continue, run the command again{}", report.purpose.same_state());
            let advice = rescued(client, report.purpose, work).await.unwrap_or_else(again);
            return Err(CommandError::Failed(format!(
                "{error}\nerror: stopped after {} of {}. {advice}",
                outcome.written,
                changes(writes)
            )));
        }
        report.outcome(revision, &outcome)?;
        let problem = format!("{} of {} not written", outcome.conflicts + outcome.too_large, changes(writes));
        match outcome {
            Outcome { too_large: 1.., .. } => Err(CommandError::Failed(problem)),
            Outcome { conflicts: 1.., .. } => Err(CommandError::No(format!(
                "{problem}, because of newer changes. To overwrite them, run the command again"
            ))),
            _ => Ok(()),
        }
    }
}

/// Returns the advice for a failed command whose source is no longer stored. Saves the values of a revert.
async fn rescued(client: &Client, purpose: Purpose<'_>, work: &mut Work<'_>) -> Option<String> {
    match purpose {
        Purpose::Revert(_) => rescue(client, &mut work.plans).await,
        Purpose::Copy { past: Some(past), .. } if is_compacted(client, &work.plans, past).await => {
            Some(format!("Revision {past} was compacted meanwhile, so it can no longer be copied"))
        }
        _ => None,
    }
}

/// Returns the permissions for the write of a copy or a move. A member does not say which one is missing.
fn needed_permissions(purpose: Purpose<'_>, work: &Work<'_>) -> Option<String> {
    let (names, remedy) = match purpose {
        Purpose::Copy { to, .. } => (shown(to.name()), ". To copy the keys without leases, use --leases drop"),
        Purpose::Move { from, to } => (format!("{} and {}", shown(from.name()), shown(to.name())), ""),
        Purpose::Revert(_) | Purpose::Import => return None,
    };
    let mut advice = format!("The command needs the permission to write {names}");
    if work.plans.iter().any(|plan| plan.leases().next().is_some()) {
        advice += &format!(", and all keys of the leases that it keeps{remedy}");
    }
    Some(advice)
}

fn too_large(purpose: Purpose<'_>, work: &Work<'_>, limit: &str) -> String {
    let (count, bytes) = (changes(work.size().keys), format_bytes(work.size().bytes));
    let advice = match purpose.has_steps() {
        true => "To write in several revisions, whose states clients will see, add --steps",
        false => "Run the command for one subfolder at a time",
    };
    format!("one revision cannot hold {count} with {bytes}: {}. {advice}", without_outcome(limit))
}
