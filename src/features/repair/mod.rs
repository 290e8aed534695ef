//! Reacts to damage, and to a state that differs from that of the other members.

mod comparison;
mod scrubber;

use std::time::Duration;

use bytes::Bytes;
use tokio::time::{sleep, timeout};

use self::comparison::{Verdict, compare};
pub(crate) use self::scrubber::Scrubber;
use crate::{
    features::Health,
    member::{Core, Mode},
    mvcc::DamageExtent,
    proto::{
        etcdserverpb::{AlarmRequest, AlarmType, alarm_request::AlarmAction},
        profile::MemberCheck,
        revgatepb::internal_raft_request::Request,
    },
};

/// Number of consecutive comparisons without a majority after which a member raises the CORRUPT alarm. The missing
/// member may only be slow, or restarting.
const DISPUTES_MAX: u32 = 3;

/// Number of comparisons with a quorum, but without a result, after which a starting member serves anyway. The others
/// may run an older version.
const START_ATTEMPTS_MAX: u32 = 3;
const RETRY_PAUSE: Duration = Duration::from_millis(50);

const COPY_KEYS: &str = "do not write and do not restart, because the member would not start again: copy the keys that \
                         you need now, then restore a backup; see \"Damage on a single member\" in docs/damage.md";
const AWAIT_SEARCH: &str = "the member is searching for the affected keys: ask again in a moment, before you act";
const REPLACE_VALUES: &str = "write or delete these keys again, and compact; or restore a backup: see \"Damage on a \
                              single member\" in docs/damage.md";
const SAVE_SNAPSHOT: &str = "the data is intact, but the next start may fail: run `revgate snapshot save` now, and \
                             restore that snapshot on another disk";
const AWAIT_REPAIR: &str = "the member repairs itself as soon as the intact members are a majority, and reachable; \
                            otherwise, see \"No intact majority\" in docs/damage.md";
const ALLOW_REPAIR: &str = "restart the member without --auto-repair=false, so that it replaces its files as soon as \
                            the intact members are a majority; otherwise, see \"No intact majority\" in docs/damage.md";

/// A fault in the stored data of a member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct DamageReport {
    /// Description and place of the fault.
    pub(crate) what: String,
    /// The next step, of the member or of the operator.
    pub(crate) advice: String,
    /// The first keys whose current values are refused.
    pub(crate) keys: Vec<Bytes>,
    /// Number of all such keys.
    pub(crate) keys_total: u64,
    /// True if the member refuses all keys.
    pub(crate) is_quarantined: bool,
}

/// The checks of this member's data. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Repair(pub(crate) Core);

impl Repair {
    /// Returns the fault that this member has found in its data, if any.
    pub(crate) fn damage(&self) -> Option<DamageReport> {
        let (faults, is_quarantined) = (self.0.figures().faults(), self.0.mode() == Mode::Quarantined);
        let damage = faults.damage();
        let what = damage.as_ref().map(|damage| damage.what.clone()).or_else(|| faults.difference())?;
        let keys = damage.and_then(|damage| damage.keys);
        let advice = match keys.as_ref().map(|keys| keys.extent) {
            _ if is_quarantined && self.0.settings.integrity.repairs => AWAIT_REPAIR,
            _ if is_quarantined => ALLOW_REPAIR,
            None => AWAIT_SEARCH,
            Some(DamageExtent::Copies) => SAVE_SNAPSHOT,
            Some(DamageExtent::Values) => REPLACE_VALUES,
            Some(DamageExtent::Structure) => COPY_KEYS,
        };
        let keys = keys.unwrap_or_default();
        Some(DamageReport { what, advice: advice.into(), keys: keys.first, keys_total: keys.total, is_quarantined })
    }

    pub(super) fn check(&self, health: &mut Health) {
        let metrics = &self.0.metrics;
        let verified = match metrics.scrub_completed.get() {
            0 => "verified at the start and at each read; no scrub has ended yet",
            _ => "verified by a scrub and at each read",
        };
        let codes = ["damaged", "corrupt", "no_intact_majority", "repairing", "scrub_"];
        health.checks.push(MemberCheck::new("files", &codes, Ok(verified.into())));
        if self.0.has_other_voters() {
            let compared = match metrics.state_agreed.get() {
                _ if self.0.mode() == Mode::Quarantined => Err("the member is quarantined".into()),
                _ if self.0.consensus.status().leader == 0 => Err("the member has no leader".into()),
                0 => Err("no comparison of the data has ended yet".into()),
                _ => Ok("a majority has the same data".into()),
            };
            health.checks.push(MemberCheck::new("comparison", &["not_compared"], compared));
        }
    }

    /// Acts on the result of a comparison. `is_lasting` is true if a dispute must be taken as real.
    async fn settle(&self, verdict: Verdict, is_lasting: bool) {
        let faults = self.0.figures().faults();
        let record = |reason: &str| {
            if !faults.is_any() {
                tracing::error!(what = reason, "found damage");
                faults.set_difference(Some(reason.to_owned()));
            }
        };
        match verdict {
            Verdict::Agreed => {
                if faults.difference().is_some() {
                    tracing::info!("a majority has the same data as this member, serving again");
                    faults.set_difference(None);
                }
                let now = self.0.clock().unix_time();
                self.0.metrics.state_agreed.set(now.as_secs().cast_signed());
            }
            Verdict::Outvoted(reason) => {
                record(&reason);
                if self.0.settings.integrity.repairs {
                    // A failed transfer only delays the next election.
                    let resign = self.0.consensus.resign("the data of this member is damaged");
                    drop(timeout(self.0.request_timeout, resign).await);
                    debug_assert!(faults.is_any(), "only a recorded fault condemns the files");
                    self.0.consensus.condemn(reason);
                }
            }
            Verdict::Disputed(reason) if is_lasting => record(&reason),
            Verdict::Disputed(_) | Verdict::Unknown => {}
        }
    }

    /// Raises the CORRUPT alarm of this member, unless it is raised.
    async fn raise_corrupt_alarm(&self) {
        let member_id = self.0.members.local_id();
        if !self.0.alarms.is_raised_by(member_id, AlarmType::Corrupt) {
            self.change_corrupt_alarm(member_id, AlarmAction::Activate).await;
        }
    }

    /// Disarms the CORRUPT alarms that the selected members have raised. Keeps those of clients.
    pub(crate) async fn disarm_corrupt_alarms(&self, is_selected: impl Fn(u64) -> bool) {
        let alarms = &self.0.alarms;
        for raised in alarms.list().into_iter().filter(|raised| raised.alarm() == AlarmType::Corrupt) {
            if alarms.is_own(raised.member_id, AlarmType::Corrupt) && is_selected(raised.member_id) {
                self.change_corrupt_alarm(raised.member_id, AlarmAction::Deactivate).await;
            }
        }
    }

    /// Disarms the alarms whose dispute has ended because the other party was removed, as in a forced new cluster.
    async fn disarm_obsolete_alarms(&self) {
        let members = &self.0.members;
        let is_intact_survivor =
            members.has_removed() && !self.0.has_other_voters() && !self.0.figures().faults().is_any();
        self.disarm_corrupt_alarms(|id| members.is_removed(id) || is_intact_survivor).await;
    }

    async fn change_corrupt_alarm(&self, member_id: u64, action: AlarmAction) {
        let request = AlarmRequest { action: action.into(), member_id, alarm: AlarmType::Corrupt.into() };
        match self.0.propose_own(Request::Alarm(request)).await {
            Ok(_) if action == AlarmAction::Activate => tracing::error!("raised the CORRUPT alarm: {AWAIT_REPAIR}"),
            Ok(_) => tracing::info!(member = format!("{member_id:x}"), "disarmed the CORRUPT alarm"),
            Err(error) => tracing::warn!(%error, "failed to change the CORRUPT alarm, will retry"),
        }
    }

    /// Returns true if a learner will become a voter, which can complete a majority.
    fn expects_voter(&self) -> bool {
        let Some(current) = self.0.consensus.membership() else { return false };
        current.members.iter().any(|(id, member)| member.is_auto_promoted && !current.voters.contains(id))
    }

    /// Puts the member into the mode `Comparing`, until the returned future has compared its state with that of the others.
    pub(crate) fn compare_at_start(&self) -> impl Future<Output = ()> + use<> {
        let (repair, core) = (self.clone(), self.0.clone());
        let mut is_done = core.members.voters() == [core.members.local_id()].into();
        core.set_comparing(!is_done);
        async move {
            let mut attempts = 0;
            while !is_done {
                let verdict = compare(&core).await;
                is_done = verdict != Verdict::Unknown || attempts >= START_ATTEMPTS_MAX;
                repair.settle(verdict, true).await;
                if is_done {
                    core.set_comparing(false);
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
        let (core, election_timeout) = (&self.0, self.0.settings.election_timeout);
        if !core.has_other_voters() {
            self.disarm_obsolete_alarms().await;
        }
        core.members.first_peer().wait().await;
        let (faults, interval, mut disputes) =
            (core.figures().faults(), core.settings.integrity.comparison_interval, 0);
        loop {
            let pause = if disputes > 0 || faults.is_any() { interval.min(election_timeout) } else { interval };
            tokio::select! {
                biased;
                () = faults.new_damage.notified(), if !faults.is_any() => {}
                () = sleep(pause) => {}
            }
            if !core.has_other_voters() {
                faults.set_difference(None);
                self.disarm_obsolete_alarms().await;
                continue;
            }
            let verdict = compare(core).await;
            disputes = if matches!(verdict, Verdict::Disputed(_)) { disputes + 1 } else { 0 };
            let (is_agreed, is_lasting) = (verdict == Verdict::Agreed, disputes >= DISPUTES_MAX);
            self.settle(verdict, is_lasting).await;
            if faults.is_any() {
                core.consensus.resign("the data of this member is damaged").await;
            }
            if is_agreed {
                let members = &core.members;
                self.disarm_corrupt_alarms(|id| id == members.local_id() || members.is_removed(id)).await;
            } else if is_lasting && !self.expects_voter() {
                self.raise_corrupt_alarm().await;
            }
        }
    }
}
