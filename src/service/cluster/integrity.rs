//! Reacts to damage, and to a state that differs from that of the other members.

use std::time::{Duration, SystemTime};

use bytes::Bytes;
use tokio::time::{sleep, timeout};

use super::comparison::Verdict;
use crate::{
    error::ApiError,
    mvcc::DamageExtent,
    proto::{
        etcdserverpb::{AlarmRequest, AlarmType, alarm_request::AlarmAction},
        revgatepb::internal_raft_request::Request,
    },
    service::{Services, core::Core},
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

impl Core {
    /// Returns the fault that this member has found in its data, if any.
    pub(in crate::service) fn damage(&self) -> Option<DamageReport> {
        let (faults, is_quarantined) = (self.state.store.faults(), self.is_quarantined());
        let damage = faults.damage();
        let what = damage.as_ref().map(|damage| damage.what.clone()).or_else(|| faults.difference())?;
        let keys = damage.and_then(|damage| damage.keys);
        let advice = match keys.as_ref().map(|keys| keys.extent) {
            _ if is_quarantined && self.integrity.repairs => AWAIT_REPAIR,
            _ if is_quarantined => ALLOW_REPAIR,
            None => AWAIT_SEARCH,
            Some(DamageExtent::Copies) => SAVE_SNAPSHOT,
            Some(DamageExtent::Values) => REPLACE_VALUES,
            Some(DamageExtent::Structure) => COPY_KEYS,
        };
        let keys = keys.unwrap_or_default();
        Some(DamageReport { what, advice: advice.into(), keys: keys.first, keys_total: keys.total, is_quarantined })
    }

    /// Returns true if this member serves no keys, because its data is wrong and other members have a copy.
    pub(in crate::service) fn is_quarantined(&self) -> bool {
        self.state.store.faults().is_any() && self.has_other_voters()
    }

    /// Returns true if this member may have other outcomes for the same log entries than the others.
    pub(in crate::service) fn differs(&self) -> bool {
        let faults = self.state.store.faults();
        faults.is_any() && faults.difference().is_some()
    }

    pub(in crate::service) fn check_not_quarantined(&self) -> Result<(), ApiError> {
        if self.is_quarantined() { Err(ApiError::Corrupt) } else { Ok(()) }
    }

    fn has_other_voters(&self) -> bool {
        let members = &self.state.members;
        members.voters().iter().any(|id| *id != members.local_id())
    }

    /// Acts on the result of a comparison. `is_lasting` is true if a dispute must be taken as real.
    async fn settle(&self, verdict: Verdict, is_lasting: bool) {
        let faults = self.state.store.faults();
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
                let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
                self.metrics.state_agreed.set(now.as_secs().cast_signed());
            }
            Verdict::Outvoted(reason) => {
                record(&reason);
                if self.integrity.repairs {
                    // A failed transfer only delays the next election.
                    let resign = self.consensus.resign("the data of this member is damaged");
                    drop(timeout(self.request_timeout, resign).await);
                    self.consensus.condemn(reason);
                }
            }
            Verdict::Disputed(reason) if is_lasting => record(&reason),
            Verdict::Disputed(_) | Verdict::Unknown => {}
        }
    }

    /// Raises the CORRUPT alarm of this member, unless it is raised.
    async fn raise_corrupt_alarm(&self) {
        let member_id = self.state.members.local_id();
        if !self.state.alarms.is_raised_by(member_id, AlarmType::Corrupt) {
            self.change_corrupt_alarm(member_id, AlarmAction::Activate).await;
        }
    }

    /// Disarms the CORRUPT alarms that the selected members have raised. Keeps those of clients.
    pub(super) async fn disarm_corrupt_alarms(&self, is_selected: impl Fn(u64) -> bool) {
        let alarms = &self.state.alarms;
        for raised in alarms.list().into_iter().filter(|raised| raised.alarm() == AlarmType::Corrupt) {
            if alarms.is_own(raised.member_id, AlarmType::Corrupt) && is_selected(raised.member_id) {
                self.change_corrupt_alarm(raised.member_id, AlarmAction::Deactivate).await;
            }
        }
    }

    /// Disarms the alarms whose dispute has ended because the other party was removed, as in a forced new cluster.
    async fn disarm_obsolete_alarms(&self) {
        let members = &self.state.members;
        let is_intact_survivor =
            members.has_removed() && !self.has_other_voters() && !self.state.store.faults().is_any();
        self.disarm_corrupt_alarms(|id| members.is_removed(id) || is_intact_survivor).await;
    }

    async fn change_corrupt_alarm(&self, member_id: u64, action: AlarmAction) {
        let request = AlarmRequest { action: action.into(), member_id, alarm: AlarmType::Corrupt.into() };
        match self.propose_own(Request::Alarm(request)).await {
            Ok(_) if action == AlarmAction::Activate => tracing::error!("raised the CORRUPT alarm: {AWAIT_REPAIR}"),
            Ok(_) => tracing::info!(member = format!("{member_id:x}"), "disarmed the CORRUPT alarm"),
            Err(error) => tracing::warn!(%error, "failed to change the CORRUPT alarm, will retry"),
        }
    }

    /// Returns true if a learner will become a voter, which can complete a majority.
    fn expects_voter(&self) -> bool {
        let Some(current) = self.consensus.membership() else { return false };
        current.members.iter().any(|(id, member)| member.is_auto_promoted && !current.voters.contains(id))
    }
}

impl Services {
    /// Holds back writes and linearizable reads until the returned future has compared the state with that of the other
    /// members. That needs a quorum, as those requests do.
    pub(crate) fn compare_at_start(&self) -> impl Future<Output = ()> + use<> {
        let core = self.core.clone();
        let is_sole_voter = core.state.members.voters() == [core.state.members.local_id()].into();
        if !is_sole_voter {
            core.consensus.hold_reads();
        }
        async move {
            let mut attempts = 0;
            while core.consensus.is_held() {
                let verdict = core.compare().await;
                let is_final = verdict != Verdict::Unknown || attempts >= START_ATTEMPTS_MAX;
                core.settle(verdict, true).await;
                if is_final {
                    core.consensus.release_reads();
                } else if core.consensus.catch_up().await.is_ok() {
                    attempts += 1;
                } else {
                    sleep(RETRY_PAUSE).await;
                }
            }
        }
    }

    /// Returns true if this member serves no keys, because its data is wrong and other members have a copy.
    pub(crate) fn is_quarantined(&self) -> bool {
        self.core.is_quarantined()
    }

    /// Returns the fault that this member has found in its data, if any.
    pub(crate) fn damage(&self) -> Option<DamageReport> {
        self.core.damage()
    }
}

/// Compares the state with that of the other members regularly, and at once when this member finds damage.
pub(in crate::service) async fn run(core: Core, election_timeout: Duration) {
    if !core.has_other_voters() {
        core.disarm_obsolete_alarms().await;
    }
    core.state.members.first_peer().wait().await;
    let (faults, interval, mut disputes) = (core.state.store.faults(), core.integrity.comparison_interval, 0);
    loop {
        let pause = if disputes > 0 || faults.is_any() { interval.min(election_timeout) } else { interval };
        tokio::select! {
            biased;
            () = faults.new_damage.notified(), if !faults.is_any() => {}
            () = sleep(pause) => {}
        }
        if !core.has_other_voters() {
            faults.set_difference(None);
            core.disarm_obsolete_alarms().await;
            continue;
        }
        let verdict = core.compare().await;
        disputes = if matches!(verdict, Verdict::Disputed(_)) { disputes + 1 } else { 0 };
        let (is_agreed, is_lasting) = (verdict == Verdict::Agreed, disputes >= DISPUTES_MAX);
        core.settle(verdict, is_lasting).await;
        if faults.is_any() {
            core.consensus.resign("the data of this member is damaged").await;
        }
        if is_agreed {
            let members = &core.state.members;
            core.disarm_corrupt_alarms(|id| id == members.local_id() || members.is_removed(id)).await;
        } else if is_lasting && !core.expects_voter() {
            core.raise_corrupt_alarm().await;
        }
    }
}
