//! Reacts to damage, and to a state that differs from that of the other members.
//!
//! A damaged member refuses keys, but keeps its vote and its files until it knows that a repair can finish. A
//! member with another past is not damaged: it stays out until an operator chooses a side.

mod alarm;
mod comparison;
mod health;
mod past;
mod presence;
mod scrubber;
mod source;

use std::{
    fmt::Debug,
    io,
    sync::{Arc, OnceLock},
    time::Duration,
};

use tokio::time::{Instant, sleep, timeout};

use self::comparison::{Verdict, compare};
pub(crate) use self::{
    alarm::disarm_corrupt_alarms,
    health::DamageReport,
    past::{Past, PastTransport, describe_choices, describe_contents, describe_past},
    presence::{ERROR_TIME_MAX, PresenceCheck},
    scrubber::Scrubber,
};
use crate::{
    base::{
        proto::{etcdserverpb::AlarmType, peerpb::PastResponse},
        sync::Mutex,
        task::pool::spawn_blocking,
    },
    cluster::node::Core,
};

/// Number of repairs in a row after which a member gives up on its disk.
pub(crate) const REPAIRS_MAX: u32 = 5;
const OTHER_PAST: &str =
    "this member and the majority have different pasts, for example after a restore or a late volume";
const OTHER_ENTRIES: &str = "the majority has applied other log entries than this member: a member has started from \
                             an older copy, or its disk has lost writes";

/// Number of consecutive comparisons with a dispute after which a member acts on it. The member that would decide it
/// may only be slow, or restarting.
const DISPUTES_MAX: u32 = 3;
/// Number of comparisons with a quorum, but without a result, after which a starting member serves anyway. The others
/// may no longer have a digest of the same entry.
const START_ATTEMPTS_MAX: u32 = 3;
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// Interval between the log messages about a repair that waits.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);

/// The owner of the member's directories, which outlives a repair.
pub(crate) trait RepairSite: Debug + Send + Sync {
    /// Returns the reason why a repair with a data file of `source_bytes` must not begin now. Waits for the disk.
    /// `is_dispensable` is true if the repair may delete the current files to gain space.
    fn check(&self, is_dispensable: bool, source_bytes: u64) -> Result<(), String>;

    /// Forgets that a leader lacked entries of this member. Waits for the disk.
    fn end_divergence(&self) -> io::Result<()>;

    /// Makes the next close of the files end in a new start with the same files.
    fn plan_restart(&self);
}

/// The checks of this member's data. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Repair {
    core: Core,
    pub(crate) site: Arc<OnceLock<Arc<dyn RepairSite>>>,
    pub(crate) transport: Arc<OnceLock<Arc<dyn PastTransport>>>,
    /// The reason why the member is not repaired, and the time of its last log message.
    obstacle: Arc<Mutex<Option<(String, Instant)>>>,
}

impl Repair {
    pub(super) fn new(core: Core) -> Repair {
        Repair { core, site: Arc::default(), transport: Arc::default(), obstacle: Arc::default() }
    }

    fn obstacle(&self) -> Option<String> {
        self.obstacle.lock().as_ref().map(|(obstacle, _)| obstacle.clone())
    }

    fn set_obstacle(&self, damage: &str, obstacle: String) {
        let mut known = self.obstacle.lock();
        let logged_at = known.take().map(|(_, at)| at).filter(|at| at.elapsed() < REPORT_INTERVAL);
        if logged_at.is_none() {
            tracing::warn!(damage, "{obstacle}");
        }
        *known = Some((obstacle, logged_at.unwrap_or_else(Instant::now)));
    }

    /// Compares a past with that of the processes at these addresses.
    pub(crate) async fn ask(&self, own: &Past, addresses: Vec<Vec<String>>) -> Vec<PastResponse> {
        let Some(transport) = self.transport.get() else { return Vec::new() };
        own.ask(&**transport, addresses, self.core.settings.election_timeout).await
    }

    /// Like [`Repair::ask`], for the other voters.
    pub(crate) async fn ask_voters(&self, own: &Past) -> Vec<PastResponse> {
        let members = &self.core.members;
        let others = members.voters().into_iter().filter(|id| *id != members.local_id());
        self.ask(own, others.map(|id| members.peer_urls(id)).collect()).await
    }

    /// Records the result of a comparison. `is_lasting` is true if a dispute must be taken as real.
    fn record(&self, verdict: &Verdict, is_lasting: bool) {
        let faults = self.core.figures().faults();
        let reason = match verdict {
            Verdict::Agreed | Verdict::Plurality => {
                if faults.difference().is_some() {
                    tracing::info!("the other members have the same data as this one, serving again");
                    faults.set_difference(None);
                }
                if *verdict == Verdict::Agreed {
                    self.core.metrics.state_agreed.set(self.core.clock().unix_time().as_secs().cast_signed());
                }
                return;
            }
            Verdict::OtherPast => OTHER_PAST,
            Verdict::Outvoted(reason) => reason,
            Verdict::Disputed(reason) | Verdict::NoMajority(reason) if is_lasting => reason,
            Verdict::Disputed(_) | Verdict::NoMajority(_) | Verdict::Unknown => return,
        };
        if !faults.is_any() {
            let found = if *verdict == Verdict::OtherPast { "another past" } else { "damage" };
            tracing::error!(what = reason, "found {found}");
            faults.set_difference(Some(reason.to_owned()));
        }
    }

    /// Begins a repair if the verdict shows that the fault is this member's.
    async fn act(&self, verdict: Verdict) {
        let faults = self.core.figures().faults();
        let has_refused_snapshot = self.core.consensus.take_refused_snapshot();
        match verdict {
            Verdict::OtherPast if Past::of(&self.core).may_yield() => self.begin(OTHER_PAST.into(), true).await,
            _ if verdict == Verdict::OtherPast || self.core.members.has_diverged() => Box::pin(self.stay_out()).await,
            Verdict::Outvoted(_) if faults.damage().is_none() && Box::pin(self.has_other_entries()).await => {
                self.core.consensus.diverge(OTHER_ENTRIES.into());
            }
            Verdict::Outvoted(reason) => self.begin(reason, false).await,
            // A wrong checksum needs no vote.
            Verdict::Disputed(reason) if faults.damage().is_some() => self.begin(reason, false).await,
            // The member cannot advance to an entry for which a majority has a digest.
            Verdict::Disputed(_) | Verdict::Unknown
                if has_refused_snapshot && let Some(reason) = faults.difference() =>
            {
                self.begin(reason, false).await;
            }
            _ if faults.is_any() => self.resign().await,
            _ => {}
        }
    }

    /// Returns true if the log explains a difference from the majority, which is then no damage.
    async fn has_other_entries(&self) -> bool {
        let own = Past::of(&self.core);
        let others = self.ask_voters(&own).await;
        let differing = others.iter().filter(|other| own.has_other_entries_than(other)).count();
        2 * differing >= others.len().max(1)
    }

    /// Reports both sides. Ends a divergence if the members that had lost the entries have them again, or are gone.
    async fn stay_out(&self) {
        let (own, members) = (Past::of(&self.core), &self.core.members);
        let others = self.ask_voters(&own).await;
        let ask = |past: Past| async move { self.ask_voters(&past).await };
        let has_ended = members.has_diverged() && own.is_shared(&others, members.voters().len(), ask).await;
        match self.site.get().cloned().filter(|_| has_ended) {
            Some(site) => match spawn_blocking(move || site.end_divergence()).await {
                Ok(Ok(())) => members.set_diverged(false),
                Ok(Err(error)) => {
                    tracing::warn!(%error, "failed to record that a majority has the past of this member")
                }
                Err(_) => {}
            },
            None => self.set_obstacle(OTHER_PAST, own.describe_conflict(&self.core.settings.name, &others)),
        }
    }

    async fn resign(&self) {
        // A failed transfer is repeated after the next comparison.
        drop(
            timeout(self.core.request_timeout, self.core.consensus.resign("the data of this member is damaged")).await,
        );
    }

    /// Condemns the files if a repair can finish. Otherwise records why it must wait.
    async fn begin(&self, damage: String, is_other_past: bool) {
        self.resign().await;
        if !self.core.settings.integrity.repairs {
            return;
        }
        let faults = self.core.figures().faults();
        match Box::pin(self.check_repair(is_other_past)).await {
            Ok(()) if faults.is_any() || faults.lasting_error().is_some() => self.core.consensus.condemn(damage),
            Ok(()) => {}
            Err(obstacle) => self.set_obstacle(&damage, format!("the repair waits: {obstacle}")),
        }
    }

    async fn check_repair(&self, is_other_past: bool) -> Result<(), String> {
        // The others answer no call from another past, and have no use for its vote.
        let source_bytes = if is_other_past { 0 } else { source::find(&self.core).await? };
        let Some(site) = self.site.get().cloned() else { return Ok(()) };
        let is_dispensable = self.core.figures().faults().difference().is_none();
        spawn_blocking(move || site.check(is_dispensable, source_bytes)).await.map_err(|error| error.to_string())?
    }

    /// Puts the member into the mode `Comparing`, until the returned future has compared its state with that of the others.
    pub(crate) fn compare_at_start(&self) -> impl Future<Output = ()> + use<> {
        let (repair, core) = (self.clone(), self.core.clone());
        let mut is_done = core.members.voters() == [core.members.local_id()].into();
        core.set_comparing(!is_done);
        async move {
            let mut attempts = 0;
            while !is_done {
                let verdict = compare(&core).await;
                is_done = verdict != Verdict::Unknown || attempts >= START_ATTEMPTS_MAX;
                repair.record(&verdict, true);
                if is_done {
                    core.set_comparing(false);
                    repair.act(verdict).await;
                } else if core.consensus.catch_up().await.is_ok() {
                    attempts += 1;
                } else {
                    sleep(RETRY_PAUSE).await;
                }
            }
        }
    }

    /// Compares the state with that of the other members regularly, and at once when this member finds damage.
    pub(super) async fn run(self) {
        let (core, election_timeout) = (&self.core, self.core.settings.election_timeout);
        if !core.has_other_voters() {
            alarm::disarm_obsolete(core).await;
        }
        core.members.first_peer().wait().await;
        let (faults, interval) = (core.figures().faults(), core.settings.integrity.comparison_interval);
        let (mut disputes, mut proofs, mut led, mut unreadable) = (0, 0, 0, 0);
        loop {
            let has_fault = faults.is_any() || faults.error().is_some();
            self.obstacle.lock().take_if(|_| !has_fault);
            let is_urgent = has_fault || disputes > 0 || core.alarms.is_raised(AlarmType::Corrupt);
            tokio::select! {
                biased;
                () = faults.new_damage.notified(), if !faults.is_any() => {}
                () = sleep(if is_urgent { interval.min(election_timeout) } else { interval }) => {}
            }
            if !core.has_other_voters() {
                faults.set_difference(None);
                alarm::disarm_obsolete(core).await;
                continue;
            }
            let verdict = compare(core).await;
            proofs = if matches!(verdict, Verdict::NoMajority(_)) { proofs + 1 } else { 0 };
            disputes = if proofs > 0 || matches!(verdict, Verdict::Disputed(_)) { disputes + 1 } else { 0 };
            self.record(&verdict, disputes >= DISPUTES_MAX);
            if verdict == Verdict::Agreed {
                // The member that has raised an alarm may be down.
                disarm_corrupt_alarms(core, |_| true).await;
            } else if proofs >= DISPUTES_MAX {
                alarm::raise(core).await;
            }
            self.act(verdict).await;
            led = if disputes > 0 && proofs == 0 && core.consensus.status().is_leader { led + 1 } else { 0 };
            if led > 2 * DISPUTES_MAX {
                // The voter that could decide may get entries only from another leader.
                core.consensus.rotate_leader().await;
            }
            unreadable = Box::pin(self.replace_unreadable(unreadable)).await;
        }
    }

    /// Begins a repair if read errors last while the others have none. Errors of shared storage end at slightly
    /// different times, so this must hold for several rounds. Takes and returns their number.
    async fn replace_unreadable(&self, rounds: u32) -> u32 {
        let Some(error) = self.core.figures().faults().lasting_error() else { return 0 };
        self.resign().await;
        if source::find(&self.core).await.is_err() {
            return 0;
        }
        if rounds + 1 >= DISPUTES_MAX {
            self.begin(error, false).await;
        }
        rounds + 1
    }
}
