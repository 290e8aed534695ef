//! The status of the whole cluster, as seen from this member.
//!
//! The member asks all others at once for their own reports. This needs neither a leader nor a quorum, and ends at a
//! deadline. Concurrent callers share one round of requests, and nothing runs between rounds.

mod agreement;
mod checks;
mod departure;
pub(in crate::service) mod disk;
mod findings;
mod profile;
mod report;
#[cfg(test)]
mod tests;
mod text;
mod view;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures_util::{
    FutureExt as _,
    future::{BoxFuture, Shared, join_all},
};
use tokio::time::{Instant, timeout};

pub(crate) use self::{
    checks::ClusterCheck,
    findings::ClusterFinding,
    view::{ClusterView, MemberView},
};
use self::{report::IncomingSnapshot, view::Answer};
use super::pipeline::{PipelineReport, PipelineService};
use crate::{
    base::{
        config::Visitor,
        error::ApiError,
        memory::MemoryAccount,
        proto::{
            peerpb as pb,
            profile::{Departure, Profile},
        },
        sync::Mutex,
    },
    cluster::node::{Caller, Core},
    features::{
        Features,
        repair::{Past, Repair},
    },
    store::members::Member,
};

/// Longest time to wait for the other members. It leaves a client enough time to have its answer within 2 s.
const ROUND_MAX: Duration = Duration::from_millis(1_200);
/// Longest time that a report for another member waits for the watch thread. It must be well below [`ROUND_MAX`].
const PEER_WATCHES_WAIT_MAX: Duration = Duration::from_millis(700);

/// Requests to all other members. The result has an entry for each member that was asked.
type Round = Shared<BoxFuture<'static, Arc<BTreeMap<u64, Answer>>>>;

/// The service for reports on the cluster. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct StatusService {
    core: Core,
    features: Features,
    inner: Arc<Inner>,
}

#[derive(Debug, Default)]
struct Inner {
    /// The round in progress.
    round: Mutex<Option<(Instant, Round)>>,
    snapshot: Mutex<Option<IncomingSnapshot>>,
    departure: Mutex<Departure>,
}

impl StatusService {
    pub(in crate::service) fn new(core: Core, features: Features) -> StatusService {
        let scrub_secs = core.settings.integrity.scrub_interval.map_or(0, |interval| interval.as_secs().max(1));
        core.metrics.scrub_interval.set(i64::try_from(scrub_secs).unwrap_or(i64::MAX));
        StatusService { core, features, inner: Arc::default() }
    }

    /// Returns true if authentication is disabled, and reports for this visitor must still omit the names of keys.
    pub(crate) fn hides_names_from(&self, visitor: Visitor) -> bool {
        !self.core.has_authentication() && !self.core.settings.shows_names_to(visitor)
    }

    /// Brings the account of memory and its metrics up to date, and returns the account.
    pub(crate) fn measure_memory(&self) -> &MemoryAccount {
        self.core.update_memory();
        self.core.memory()
    }

    /// Returns the details of this member, and the view of the cluster. Only operators and users with the role `root`
    /// may call this.
    pub(crate) async fn cluster(&self, caller: &Caller) -> Result<(PipelineReport, ClusterView), ApiError> {
        self.core.require_observer(caller)?;
        let members = &self.core.members;
        let ((mut details, mut profile), answers) = tokio::join!(self.own_profile(ROUND_MAX), self.round());
        let (report, now) = (profile.report.take().unwrap_or_default(), profile.unix_millis);
        let own = Answer::Report { report, round_trip: None, profile, arrived_millis: now };
        let alarms = self.core.alarms.list();
        let is_auto_promoted = {
            let membership = self.core.consensus.membership().map(|draft| draft.members).unwrap_or_default();
            move |id| membership.get(&id).is_some_and(|added| added.is_auto_promoted)
        };
        let mut list = members.list();
        // The list of a member that joins, or that was removed, lacks the member itself.
        if list.iter().all(|member| member.id != members.local_id()) {
            list.push(Member { id: members.local_id(), is_learner: true, ..Member::default() });
        }
        let views = list.into_iter().map(|member| {
            let is_local = member.id == members.local_id();
            let answer = if is_local { Some(&own) } else { answers.get(&member.id) };
            let own_alarms = alarms.iter().filter(|alarm| alarm.member_id == member.id);
            MemberView {
                is_local,
                is_auto_promoted: is_auto_promoted(member.id),
                alarms: own_alarms.map(|alarm| alarm.alarm()).collect(),
                ..MemberView::new(
                    member,
                    answer.cloned().unwrap_or(Answer::Missing),
                    &self.core.settings.initial_cluster,
                )
            }
        });
        let following = self.features.migration.report().summary().as_deref().map(text::one_line);
        let mut view = ClusterView::new(members.cluster_id(), views.collect());
        details.watches = details.watches.map(|watches| self.core.hide_users(caller, watches));
        if self.core.hides_names_from(caller) {
            view.members.iter_mut().for_each(MemberView::hide_names);
        }
        let holds = Vec::from_iter(view.members.iter().map(|view| view.profile()?.hold));
        let (upgrade, contents) = (Some(self.features.upgrade.status(&holds)), Past::of(&self.core).contents);
        Ok((details, ClusterView { following, upgrade, contents, ..view }))
    }

    /// Returns the profile of this member for another one.
    pub(in crate::service) async fn for_peer(&self) -> Profile {
        self.own_profile(PEER_WATCHES_WAIT_MAX).await.1
    }

    /// Records the arrival of a part of a snapshot.
    pub(in crate::service) fn record_chunk(&self, chunk: &pb::SnapshotChunk) {
        *self.inner.snapshot.lock() = Some(IncomingSnapshot::after(chunk));
    }

    async fn own_profile(&self, watches_wait_max: Duration) -> (PipelineReport, Profile) {
        let StatusService { core, features, inner } = self;
        let pipeline = PipelineService { core: core.clone() };
        let (watches, health) = tokio::join!(pipeline.watches(watches_wait_max), features.health());
        let (details, snapshot) = (pipeline.report(watches), *inner.snapshot.lock());
        let report = report::create(core, features, &details, snapshot);
        let profile = profile::create(core, report, health, features.upgrade.hold());
        let saved_revision = features.backup.saved_revision();
        (details, Profile { saved_revision, departure: (*inner.departure.lock()).into(), ..profile })
    }

    /// Returns the round in progress, or starts one.
    fn round(&self) -> Round {
        let members = &self.core.members;
        let others: Vec<u64> =
            members.list().iter().map(|member| member.id).filter(|id| *id != members.local_id()).collect();
        if others.is_empty() {
            return async { Arc::default() }.boxed().shared();
        }
        let mut current = self.inner.round.lock();
        // The age matters only if the task of a round was dropped with its runtime.
        if let Some((_, round)) = current.as_ref().filter(|(started, _)| started.elapsed() < 2 * ROUND_MAX) {
            return round.clone();
        }
        let (core, repair, inner) = (self.core.clone(), self.features.repair.clone(), Arc::clone(&self.inner));
        // A task of its own completes the round even if the first caller disconnects.
        let task = tokio::spawn(async move {
            let answers = join_all(others.iter().map(|id| ask(&core, &repair, *id))).await;
            *inner.round.lock() = None;
            Arc::new(others.into_iter().zip(answers).collect())
        });
        let round = task.map(Result::unwrap_or_default).boxed().shared();
        *current = Some((Instant::now(), round.clone()));
        round
    }
}

async fn ask(core: &Core, repair: &Repair, id: u64) -> Answer {
    let sent = Instant::now();
    let answer = async {
        let mut profile = profile::bounded(core.consensus.profile_of(id).await?);
        let (report, round_trip) = (profile.report.take()?, Some(sent.elapsed()));
        Some(Answer::Report { report, round_trip, profile, arrived_millis: core.unix_millis() })
    };
    let other_past = async {
        let own = Past::of(core);
        let other = repair.ask(&own, vec![core.members.peer_urls(id)]).await.pop()?;
        (core.members.has_other_past(id) || own.contradicts(&other))
            .then(|| Answer::OtherPast(text::one_line(&other.contents)))
    };
    let answer = async {
        match answer.await {
            None => other_past.await,
            answer => answer,
        }
    };
    timeout(ROUND_MAX, answer).await.ok().flatten().unwrap_or(Answer::Missing)
}
