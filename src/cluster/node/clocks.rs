//! Compares the clock of this member with those of the others, so that its time is right before it leads.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, timeout};

use super::{Core, WorkKind, command};
use crate::{
    base::{
        clock::{Reading, Witness},
        proto::revgatepb::command::Request,
    },
    net::Backoff,
    store::members::Feature,
};

const COMPARISON_INTERVAL: Duration = Duration::from_secs(30);
/// Pauses while a member does not respond.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), COMPARISON_INTERVAL);
/// Interval at which the task looks for a jump of the clock.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A slower response says too little about a clock.
const ROUND_TRIP_MAX: Duration = Duration::from_secs(2);

impl Core {
    /// Runs until the member stops.
    pub(crate) async fn compare_clocks(self) {
        let (mut leadership, timekeeper) = (self.consensus.leadership(), self.consensus.timekeeper());
        let (mut due, mut backoff, mut known, mut published) = (Instant::now(), BACKOFF, None, Vec::new());
        loop {
            let situation = Some((timekeeper.now().source.id, *leadership.borrow_and_update()));
            if std::mem::replace(&mut known, situation) != situation {
                (due, backoff) = (Instant::now(), BACKOFF);
            }
            if due <= Instant::now() {
                let pause = if self.read_clocks().await { COMPARISON_INTERVAL } else { backoff.next_pause() };
                due = Instant::now() + pause;
            }
            self.publish_leads(&mut published);
            self.record_time_source().await;
            if let Ok(Err(_)) = timeout(CHECK_INTERVAL.min(due - Instant::now()), leadership.changed()).await {
                return;
            }
        }
    }

    /// Sets the metric of the other clocks. `published` has their names.
    fn publish_leads(&self, published: &mut Vec<String>) {
        let before = std::mem::take(published);
        for (witness, millis) in self.consensus.timekeeper().leads() {
            let name = match witness {
                Witness::Member(id) => self.members.get(id).map_or_else(|| format!("{id:x}"), |member| member.name),
                Witness::Bucket => "(bucket)".into(),
            };
            self.metrics.clock_lead.with_label_values(&[&name]).set(millis as f64 / 1_000.0);
            published.push(name);
        }
        for name in before.iter().filter(|name| !published.contains(name)) {
            drop(self.metrics.clock_lead.remove_label_values(&[name]));
        }
    }

    /// Writes a log entry without an effect, if this member leads and has evidence about earlier times.
    pub(crate) async fn record_time_source(&self) {
        if self.consensus.status().is_leader
            && self.members.allows(Feature::Spans)
            && self.state.store.has_outdated_spans(self.consensus.timekeeper().now())
        {
            tracing::info!("recording that the times of some revisions are uncertain");
            let entry = command(None, Request::FeatureLevelSet(self.members.feature_level()));
            // The next check tries again.
            drop(self.commit(WorkKind::Control, entry).await);
        }
    }

    /// Returns true if all members have responded.
    async fn read_clocks(&self) -> bool {
        let (sent, mut others) = (Instant::now(), self.members.voters());
        others.remove(&self.members.local_id());
        let asked = others.into_iter().map(|id| async move {
            Some((id, timeout(ROUND_TRIP_MAX, self.consensus.clock_of(id)).await.ok()??, Instant::now()))
        });
        let answers = join_all(asked).await;
        self.consensus.timekeeper().compare(answers.iter().flatten().map(|(id, millis, arrived)| {
            (Witness::Member(*id), Reading::of_response(*millis, sent.elapsed(), arrived.elapsed()))
        }));
        answers.iter().all(Option::is_some)
    }
}
