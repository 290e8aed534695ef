//! The time in which a member reports on the cluster. `cli::diagnostics::tests` checks the share of the commands.

use std::time::Duration;

use super::scenarios::scenario;
use crate::service::Caller;

#[test]
fn a_member_reports_in_time_although_the_others_hang() {
    const REPORT_TIME_MAX: Duration = Duration::from_millis(1_300);
    scenario(3, async |cluster, leader, followers| {
        for (hanging, reachable) in [(&followers[1], 2), (&leader, 1)] {
            cluster.network.lock().delays.insert(hanging.id, Duration::from_secs(3_600));
            let caller = Caller::default();
            let report = tokio::time::timeout(REPORT_TIME_MAX, followers[0].services.status.cluster(&caller));
            let (_, view) = report.await.expect("a report in time").unwrap();
            assert_eq!(view.voters().filter(|voter| voter.is_reachable()).count(), reachable);
        }
        cluster.repair().await;
    });
}
