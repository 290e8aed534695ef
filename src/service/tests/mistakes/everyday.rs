//! The mistakes of an ordinary year, and the little that they make ambiguous.

use std::time::Duration;

use tokio::time::sleep;

use super::{Mistake, Probe, RestoredState, SERIOUS, Site, Target, World, pairs_of, pick};

/// Time in which the members notice a jump of their clocks, plus the longest time between a change and its probe.
const NOTICE_TIME: Duration = Duration::from_secs(4);
/// Time in which a change and the marker after it are uploaded.
const UPLOAD_TIME: Duration = Duration::from_secs(5);

impl World {
    pub(super) fn is_ambiguous(&self) -> bool {
        self.made.iter().any(|mistake| SERIOUS.contains(mistake))
    }

    /// Returns the probes of the states that a clock with a small error may show for a time.
    pub(super) fn around(&self, millis: u64) -> &[Probe] {
        let error = self.clock_error.as_millis() as u64;
        let first = self.probes.partition_point(|probe| probe.millis + error <= millis).saturating_sub(1);
        &self.probes[first..self.probes.partition_point(|probe| probe.millis <= millis + error)]
    }

    /// Returns true if a target may stand for several states.
    pub(super) fn is_in_doubt(&self, target: Target) -> bool {
        match target {
            Target::Time(millis) => self.around(millis).windows(2).any(|pair| pair[0].revision != pair[1].revision),
            Target::Revision(revision) => self.reused.iter().any(|range| range.contains(&revision)),
            _ => false,
        }
    }

    pub(super) fn is_right(&self, target: Target, probe: &Probe, state: &RestoredState) -> bool {
        let near = if let Target::Time(millis) = target { self.around(millis) } else { &[] };
        near.iter().chain([probe]).any(|probe| probe.pairs == pairs_of(state))
    }

    fn add_quiet_probe(&mut self, time: Duration) {
        let probe = Probe { millis: time.as_millis() as u64, ..self.last() };
        self.quiet.push(probe.clone());
        self.probes.push(probe);
    }

    /// Gives each member an error of seconds, by a step or at a start.
    pub(super) async fn shift_clocks(&mut self) {
        let (cluster, error_millis) = (self.production.cluster.clone(), pick(&[500, 2_000, 8_000, 30_000]));
        self.clock_error = self.clock_error.max(Duration::from_millis(error_millis as u64) + NOTICE_TIME);
        for id in cluster.ids() {
            let (error, restarts) = (error_millis * pick(&[-2, -1, 0, 1, 2]) / 2, fastrand::bool());
            self.note(("clock", id, error, restarts));
            if restarts {
                cluster.crash(id).await;
            }
            self.production.set_clock(id, error);
        }
        self.lead_with(cluster.random_id()).await;
        self.write().await;
        sleep(self.clock_error).await;
        self.add_quiet_probe(self.now());
        sleep(self.clock_error).await;
    }

    /// Suspends all machines, whose monotonic clocks stand still meanwhile.
    pub(super) async fn suspend(&mut self) {
        self.clock_error = self.clock_error.max(NOTICE_TIME);
        sleep(self.clock_error).await;
        self.add_quiet_probe(self.now());
        let time = Duration::from_secs(pick(&[80, 900, 8 * 3_600]));
        self.add_quiet_probe(self.now() + time / 2);
        *self.bucket.slept.lock() += time;
        for site in self.others.iter().chain([&self.production]) {
            *site.cluster.clock.step.lock() += time;
        }
        sleep(Duration::from_secs(pick(&[0, 3]))).await;
        self.write().await;
        sleep(UPLOAD_TIME).await;
    }

    /// Stops production, runs restored or empty stores in its place, and returns to its data.
    pub(super) async fn replace_for_a_while(&mut self, mistake: Mistake) {
        self.resume_uploads().await;
        sleep(UPLOAD_TIME).await;
        self.production.stop().await;
        for _ in 0..fastrand::u8(1..3) {
            let site = match mistake {
                Mistake::EmptyStart => Some(Site::new(pick(&[1, 3]), &self.bucket, &self.config, self.now())),
                _ => {
                    let earlier = Target::Revision(self.retained_probe().revision);
                    self.restored_site(&self.config, pick(&[Target::Newest, earlier]))
                }
            };
            let Some(site) = site else { continue };
            site.start().await;
            let first = site.cluster.leader().unwrap().state.store.revision();
            let mut last = first;
            for _ in 0..fastrand::u8(..4) {
                last = site.put("0", "other").await;
                sleep(Duration::from_millis(fastrand::u64(1..2_000))).await;
            }
            self.reused.push(first..=last);
            sleep(Duration::from_secs(pick(&[0, 5, 40]))).await;
            site.stop().await;
            if let (Mistake::EmptyStart, Ok(state)) = (mistake, self.restore(None, Target::Newest)) {
                assert_eq!(pairs_of(&state), self.last().pairs, "an empty store hides a full one");
            }
        }
        self.production.start().await;
        sleep(UPLOAD_TIME).await;
    }
}
