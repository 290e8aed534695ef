//! The CORRUPT alarm that freezes etcd: its conditions, its removal, and its check after the takeover.
//!
//! etcd 3.4 and 3.5 obey only the last change of their alarms, but a member that restarts obeys the stored ones. Two
//! kinds of alarms at once can thus lift the freeze, or leave the members of etcd with different data.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{sleep, timeout};

use super::{
    Failure, Follower,
    source::{Session, SourceError, freeze_alarm, is_freeze},
};
use crate::base::proto::etcdserverpb::{AlarmMember, AlarmType, alarm_request::AlarmAction};

/// Interval at which a member checks the freeze after the takeover.
const GUARD_INTERVAL: Duration = Duration::from_secs(3);

impl Follower<'_> {
    /// Checks that etcd has no alarm but those of this cluster.
    pub(super) fn check_alarms(&self, alarms: &[AlarmMember], attempt: u32) -> Result<(), Failure> {
        let Some(alarm) = alarms.iter().find(|alarm| !self.is_own(alarm, attempt)) else { return Ok(()) };
        let advice = match alarm.alarm() {
            AlarmType::Corrupt => "its data may be damaged, or another cluster has taken over",
            _ => "compact and defragment etcd, and run `etcdctl alarm disarm` there",
        };
        Err(format!("etcd has a {} alarm of member {:x}: {advice}", alarm.alarm().as_str_name(), alarm.member_id)
            .into())
    }

    /// Disarms the alarms of all attempts up to one that is given up. The alarms of etcd itself stay in effect.
    pub(super) async fn thaw(&self, session: &Session, attempt: u32) -> Result<(), Failure> {
        debug_assert!(
            !self.record().is_ok_and(|record| record.held_in_term.is_some() && record.attempt <= attempt),
            "etcd is thawed only after the log has released the attempt"
        );
        let thaw = async {
            let mut suspended = self.link.suspended_alarms.lock().await;
            let (own, others): (Vec<_>, Vec<_>) =
                session.alarms().await?.into_iter().partition(|alarm| self.is_own(alarm, attempt));
            let is_full = !others.is_empty() && others.iter().all(|alarm| alarm.alarm() == AlarmType::Nospace);
            if !own.is_empty() && is_full && obeys_last_change(&session.status().await?.version) {
                for alarm in others {
                    suspended.push(alarm);
                    session.alarm(AlarmAction::Deactivate, alarm).await?;
                }
            }
            for alarm in own {
                session.alarm(AlarmAction::Deactivate, alarm).await?;
            }
            while let Some(&alarm) = suspended.last() {
                // A client's write may have raised it again before the freeze ended.
                session.alarm(AlarmAction::Deactivate, alarm).await?;
                session.alarm(AlarmAction::Activate, alarm).await?;
                suspended.pop();
            }
            Ok(())
        };
        timeout(self.core.request_timeout, thaw).await.map_err(|_| "etcd does not respond")?
    }

    fn is_own(&self, alarm: &AlarmMember, attempt: u32) -> bool {
        (1..=attempt).any(|attempt| self.freeze(attempt) == *alarm)
    }

    pub(super) fn freeze(&self, attempt: u32) -> AlarmMember {
        freeze_alarm(self.core.members.follow.get().map_or(0, |record| record.freeze_base), attempt)
    }

    /// Reports for as long as etcd runs without its freeze. The id of its cluster is unknown after a restart.
    pub(super) async fn guard_freeze(&self, cluster_id: Option<u64>) {
        let mut sessions = vec![None; self.link.endpoints.len()];
        loop {
            let checks = self
                .link
                .endpoints
                .iter()
                .zip(&mut sessions)
                .map(|(url, session)| self.check_endpoint(url, session, cluster_id));
            let ended = join_all(checks).await.into_iter().flatten().next();
            self.core.metrics.follow_unfrozen.set(ended.is_some().into());
            let before = std::mem::replace(&mut *self.link.ended_freeze.lock(), ended.clone());
            if let (None, Some(evidence)) = (before, ended) {
                tracing::error!(evidence, "the freeze of etcd has ended: stop etcd, because writes to it are lost");
            }
            sleep(GUARD_INTERVAL).await;
        }
    }

    /// Returns the evidence that the freeze has ended on an endpoint. Keeps a connection that works in `kept`.
    async fn check_endpoint(&self, url: &str, kept: &mut Option<Session>, cluster_id: Option<u64>) -> Option<String> {
        let check = async {
            let session = match kept.take() {
                Some(session) => session,
                None => self.link.source.connect(url).await?,
            };
            let evidence = self.evidence_of_thaw(&session, cluster_id).await?;
            *kept = Some(session);
            Ok::<_, SourceError>(evidence)
        };
        let evidence = timeout(self.core.request_timeout, check).await.ok()?.ok()??;
        Some(format!("the freeze has ended: etcd at {url} {evidence}"))
    }

    async fn evidence_of_thaw(
        &self,
        session: &Session,
        cluster_id: Option<u64>,
    ) -> Result<Option<String>, SourceError> {
        let (members, own) = (&self.core.members, self.core.figures().revision());
        let header = session.header().await?;
        // This cluster may have moved to the address of etcd.
        let is_self = header.cluster_id == members.cluster_id()
            && header.raft_term == self.core.consensus.term()
            && header.revision >= own;
        if is_self || cluster_id.is_some_and(|id| id != header.cluster_id) {
            return Ok(None);
        }
        let last = members.follow.takeover_revision();
        if header.revision > last {
            return Ok(Some(format!("has accepted writes from revision {} to {}", last + 1, header.revision)));
        }
        let is_frozen = session.alarms().await?.iter().any(is_freeze) && session.refuses_writes().await?;
        Ok((!is_frozen).then(|| "accepts writes again".into()))
    }
}

fn obeys_last_change(version: &str) -> bool {
    version.starts_with("3.4.") || version.starts_with("3.5.")
}
