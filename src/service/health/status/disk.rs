//! Reports how much disk space a member lacks.

use std::time::Duration;

use tokio::time::{sleep, timeout};

use crate::{
    base::{input::format_bytes, proto::peerpb::member_report::Finding},
    cluster::node::Core,
    store::space::Fullness,
};

pub(super) const DISK_FULL_CODE: &str = "disk_full";
/// Interval at which a member that lacks space asks for the size of its leader.
const LEADER_SIZE_INTERVAL: Duration = Duration::from_millis(500);

/// Rewrites the finding of a member on which deletes may not work.
pub(super) fn explain(core: &Core, finding: &mut Finding) {
    if let Some(bytes) = core.consensus.space().missing_bytes() {
        finding.sentence =
            format!("The disk is full, and deletes cannot free it: at least {} more are needed.", format_bytes(bytes));
        finding.evidence.push(format!("{bytes} bytes are missing"));
        finding.advice = "Enlarge the volume, or remove other files from it. Keep the data directory: the member \
                          continues by itself. See docs/usage.md#full-disk."
            .into();
    } else if core.members.follow.is_active() {
        finding.sentence = "The disk is full: writes that add data are refused. Reads and deletes fail as well once \
                            other clients add data to etcd."
            .into();
    }
}

/// Compares the data file with that of the leader while this member lacks space, until the task is stopped.
pub(in crate::service) async fn compare_with_leader(core: Core) {
    let space = core.consensus.space();
    loop {
        sleep(LEADER_SIZE_INTERVAL).await;
        let status = core.consensus.status();
        if space.fullness() < Fullness::Behind || status.is_leader {
            space.set_leader_bytes(None);
        } else if status.leader != 0
            && let Ok(Some(profile)) = timeout(core.request_timeout, core.consensus.profile_of(status.leader)).await
        {
            space.set_leader_bytes(profile.report.map(|report| report.size_bytes));
        }
    }
}
