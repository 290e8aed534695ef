//! The CORRUPT alarm, which members raise when they have proof that no majority agrees.

use crate::{
    base::proto::{
        etcdserverpb::{AlarmRequest, AlarmType, alarm_request::AlarmAction},
        revgatepb::command::Request,
    },
    cluster::node::Core,
};

/// Raises the alarm of this member, unless a learner can still complete a majority.
pub(super) async fn raise(core: &Core) {
    let (member_id, Some(current)) = (core.members.local_id(), core.consensus.membership()) else { return };
    let expects_voter =
        current.members.iter().any(|(id, member)| member.is_auto_promoted && !current.voters.contains(id));
    if !expects_voter && !core.alarms.is_raised_by(member_id, AlarmType::Corrupt) {
        change(core, member_id, AlarmAction::Activate).await;
    }
}

/// Disarms the CORRUPT alarms that the selected members have raised. Keeps those of clients.
pub(crate) async fn disarm_corrupt_alarms(core: &Core, is_selected: impl Fn(u64) -> bool) {
    for raised in core.alarms.list().into_iter().filter(|raised| raised.alarm() == AlarmType::Corrupt) {
        if core.alarms.is_own(raised.member_id, AlarmType::Corrupt) && is_selected(raised.member_id) {
            change(core, raised.member_id, AlarmAction::Deactivate).await;
        }
    }
}

/// Disarms the alarms whose dispute has ended because the other party was removed, as in a forced new cluster.
pub(super) async fn disarm_obsolete(core: &Core) {
    let is_intact_survivor =
        core.members.has_removed() && !core.has_other_voters() && !core.figures().faults().is_any();
    disarm_corrupt_alarms(core, |id| core.members.is_removed(id) || is_intact_survivor).await;
}

async fn change(core: &Core, member_id: u64, action: AlarmAction) {
    let request = AlarmRequest { action: action.into(), member_id, alarm: AlarmType::Corrupt.into() };
    match core.propose_own(Request::Alarm(request)).await {
        Ok(_) if action == AlarmAction::Activate => {
            tracing::error!("raised the CORRUPT alarm: see \"No intact majority\" in docs/damage.md")
        }
        Ok(_) => tracing::info!(member = format!("{member_id:x}"), "disarmed the CORRUPT alarm"),
        Err(error) => tracing::warn!(%error, "failed to change the CORRUPT alarm, will retry"),
    }
}
