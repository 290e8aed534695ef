//! `revgate cp` and `revgate mv`: give a key or a folder the keys of another one, in one revision.

use std::ffi::OsString;

use clap::{Args, ValueEnum};

use super::{
    comparison::{Sides, Source},
    dialog::{DialogFlags, Job},
    pair,
    plan::{Goal, Leases, LiveKeys},
    report::Purpose,
};
use crate::cli::{
    client::{Client, ClientFlags, CommandError},
    keys::{moment::Moment, target::Target, text::shown},
};

/// Flags of `revgate mv`, which `revgate cp` has too.
#[derive(Args, Clone, Debug)]
pub(in crate::cli) struct MoveFlags<const LAZY: bool = true> {
    /// Folder, which ends in a slash, or a key.
    #[arg(value_name = "FROM")]
    from: OsString,

    /// New name. It is a folder if FROM is one.
    #[arg(value_name = "TO")]
    to: OsString,

    /// Overwrite TO if it exists, and delete its keys that FROM lacks.
    #[arg(long)]
    replace: bool,

    /// Accept the keys of locks, and replace keys of TO that have a live lease. A lock may then get a second holder.
    #[arg(long)]
    include_live_keys: bool,

    #[command(flatten)]
    dialog: DialogFlags,

    #[command(flatten)]
    pub(in crate::cli::keys) client: ClientFlags,
}

/// Flags of `revgate cp`.
#[derive(Args, Clone, Debug)]
pub(in crate::cli) struct CopyFlags<const LAZY: bool = true> {
    /// Treatment of the keys of FROM that have a lease. Without this option, such a key is an error.
    #[arg(long, value_enum)]
    leases: Option<LeaseChoice>,

    #[command(flatten)]
    moment: Moment,

    #[command(flatten)]
    pub(in crate::cli::keys) common: MoveFlags,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum LeaseChoice {
    /// The copy expires together with the original.
    Keep,
    /// The copy never expires.
    Drop,
}

pub(in crate::cli::keys) async fn copy(client: Client, flags: &CopyFlags) -> Result<(), CommandError> {
    let CopyFlags { leases, moment, common } = flags;
    let (from, to) = common.names(moment.revision.is_some() || moment.at.is_some())?;
    let (past, time) = moment.revision_and_time(&client).await?;
    let revision = common.check_state(&client, &from, &to, past).await?;
    let past = Some(past).filter(|past| *past > 0);
    let leases = match leases {
        None => Leases::Refuse,
        Some(LeaseChoice::Keep) => Leases::Keep,
        Some(LeaseChoice::Drop) => Leases::Drop,
    };
    let job = Job {
        purpose: Purpose::Copy { from: &from, to: &to, past },
        time: time.as_deref(),
        goals: vec![common.goal(&from, &to, Source::Revision(past.unwrap_or(revision)), leases, LiveKeys::Refuse)],
        // A past state cannot change.
        guarded: if past.is_some() { vec![&to] } else { vec![&from, &to] },
        revision,
        in_steps: false,
    };
    common.dialog.run(&client, job).await
}

pub(in crate::cli::keys) async fn rename(client: Client, flags: &MoveFlags) -> Result<(), CommandError> {
    let (from, to) = flags.names(false)?;
    let revision = flags.check_state(&client, &from, &to, 0).await?;
    let job = Job {
        purpose: Purpose::Move { from: &from, to: &to },
        time: None,
        goals: vec![
            flags.goal(&from, &to, Source::Revision(revision), Leases::Keep, LiveKeys::Refuse),
            flags.goal(&from, &from, Source::File(&[]), Leases::Keep, LiveKeys::RefuseLocks),
        ],
        guarded: vec![&from, &to],
        revision,
        in_steps: false,
    };
    flags.dialog.run(&client, job).await
}

impl MoveFlags {
    fn goal<'a>(
        &self,
        origin: &'a Target,
        target: &'a Target,
        source: Source<'a>,
        leases: Leases,
        guard: LiveKeys,
    ) -> Goal<'a> {
        let live_keys = if self.include_live_keys { LiveKeys::Include } else { guard };
        Goal { sides: Sides { origin, ..Sides::of(target, source) }, deletes: true, leases, live_keys }
    }

    /// Returns the source and the destination. They may be equal only if the source is a past state.
    fn names(&self, is_past: bool) -> Result<(Target, Target), CommandError> {
        let (from, to) = (Target::new(&self.from), Target::new(&self.to));
        pair::check_kinds(&from, &to)?;
        let overlap = match (from.contains(to.name()), to.contains(from.name())) {
            (true, true) if !is_past => Some("are the same"),
            (true, false) | (false, true) => Some("lie inside each other"),
            _ => None,
        };
        if let Some(overlap) = overlap {
            let [from, to] = [&from, &to].map(|target| shown(target.name()));
            return Err(CommandError::Failed(format!("{from} and {to} {overlap}: choose another destination")));
        }
        self.dialog.check(false)?;
        Ok((from, to))
    }

    /// Fails if the source is empty, or if the destination must not be replaced. Returns the revision of this state.
    async fn check_state(&self, client: &Client, from: &Target, to: &Target, past: i64) -> Result<i64, CommandError> {
        let revision = pair::check_exists(client, from, past).await?;
        if !self.replace && pair::count(client, to, revision).await?.0 > 0 {
            return Err(CommandError::No(format!("{} already exists. To replace it, add --replace", shown(to.name()))));
        }
        Ok(revision)
    }
}
