//! A lease that is renewed in the background.
//!
//! The times are conservative: the lifetime counts from the moment at which the client sends a renewal. The member
//! extends the lease later, so the lease never expires earlier than this module assumes.

use std::{sync::Arc, time::Duration};

use tokio::{
    sync::watch,
    task::{AbortHandle, JoinSet},
    time::{self, Instant, MissedTickBehavior},
};

use crate::{
    base::{proto::etcdserverpb::LeaseGrantResponse, task},
    cli::client::{Client, ClientError, Warnings, leases},
};

/// Number of renewals during the lifetime of a lease. A failed renewal is not repeated before the next regular one.
const RENEWALS_PER_TTL: u32 = 10;

/// A lease of this process.
#[derive(Debug)]
pub(super) struct Lease {
    pub(super) id: i64,
    ttl: Duration,
    /// Time at which the last successful renewal was sent; `None` if the lease does not exist any more.
    renewal: watch::Receiver<Option<Instant>>,
    renewing: AbortHandle,
}

impl Lease {
    /// Creates a lease and begins to renew it.
    pub(super) async fn grant(client: &Arc<Client>, seconds: i64) -> Result<Lease, ClientError> {
        let sent_at = Some(Instant::now());
        let LeaseGrantResponse { id, ttl, .. } = leases::grant(client, seconds).await?;
        let ttl = Duration::from_secs(u64::try_from(ttl).unwrap_or(0).max(1));
        let (sender, renewal) = watch::channel(sent_at);
        let renewing = task::spawn(renew(client.clone(), id, ttl, sender)).abort_handle();
        Ok(Lease { id, ttl, renewal, renewing })
    }

    /// Returns the time at which the program must be told to stop: two thirds of the lifetime after the last renewal.
    pub(super) fn stop_at(&self) -> Option<Instant> {
        Some(self.sent_at()? + self.ttl * 2 / 3)
    }

    /// Returns the time at which the program is killed if it is still running. The rest of the lifetime is a reserve
    /// for delays.
    pub(super) fn kill_at(&self) -> Option<Instant> {
        Some(self.sent_at()? + self.ttl * 9 / 10)
    }

    fn expires_at(&self) -> Option<Instant> {
        Some(self.sent_at()? + self.ttl)
    }

    fn sent_at(&self) -> Option<Instant> {
        *self.renewal.borrow()
    }

    /// Returns the time between two renewals. A waiting client also checks the queue of a lock at this interval.
    pub(super) fn renewal_interval(&self) -> Duration {
        self.ttl / RENEWALS_PER_TTL
    }

    /// Waits until the lease was not renewed for two thirds of its lifetime, or does not exist any more.
    pub(super) async fn endangered(&self) {
        self.reaches(Lease::stop_at).await;
    }

    /// Waits until the lease may have expired.
    pub(super) async fn expired(&self) {
        self.reaches(Lease::expires_at).await;
    }

    /// Waits until `deadline`, which each renewal postpones.
    async fn reaches(&self, deadline: impl Fn(&Lease) -> Option<Instant>) {
        let mut renewal = self.renewal.clone();
        while let Some(deadline) = deadline(self) {
            tokio::select! {
                () = time::sleep_until(deadline) => return,
                // Fails if the task that renews the lease has ended. The deadline then does not change any more.
                changed = renewal.changed() => if changed.is_err() { return time::sleep_until(deadline).await },
            }
        }
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        self.renewing.abort();
    }
}

/// Renews a lease until it does not exist any more.
///
/// A renewal is sent even if earlier ones have no response yet. These are not canceled, because a slow member may still
/// answer them in time.
async fn renew(client: Arc<Client>, id: i64, ttl: Duration, state: watch::Sender<Option<Instant>>) {
    let mut ticks = time::interval(ttl / RENEWALS_PER_TTL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut requests: JoinSet<(Instant, usize, Result<i64, ClientError>)> = JoinSet::new();
    let mut warnings = Warnings::default();
    // The member of the last renewal, until it responds.
    let mut silent_member = None;
    loop {
        tokio::select! {
            _ = ticks.tick() => {
                silent_member.into_iter().for_each(|member| client.leave_member(member));
                let (client, member) = (client.clone(), client.member());
                silent_member = Some(member);
                requests.spawn(async move {
                    let sent_at = Instant::now();
                    let renewed = time::timeout(ttl, leases::renew(&client, id)).await;
                    (sent_at, member, renewed.unwrap_or_else(|_| Err(client.timed_out(ttl))))
                });
            }
            Some(Ok((sent_at, member, renewed))) = requests.join_next() => match renewed {
                Ok(1..) => {
                    warnings = Warnings::default();
                    silent_member.take_if(|silent| *silent == member);
                    state.send_modify(|last| *last = Some(sent_at).max(*last));
                }
                Ok(_) => {
                    state.send_replace(None);
                    return;
                }
                Err(error) => {
                    if warnings.is_due(&error) {
                        tracing::warn!(%error, "failed to renew the lease, trying again");
                    }
                    // A late failure must not end the use of another member.
                    client.leave_member(member);
                }
            },
        }
    }
}
