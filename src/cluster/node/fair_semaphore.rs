//! A semaphore for heavy work that is fair between clients.
//!
//! The client that got the fewest permits recently goes first. A client that sends a thousand requests at once mostly
//! delays its own requests.

use std::{collections::HashMap, sync::Arc};

use tokio::sync::oneshot;

use crate::base::sync::Mutex;

/// The permit counters of all clients are halved each time this many permits have been granted. Counters that reach 0
/// are removed.
const PERMITS_PER_HALVING: usize = 1024;

/// A semaphore that is fair between clients. Clones share its permits.
#[derive(Clone, Debug)]
pub(crate) struct FairSemaphore(Arc<Mutex<Queue>>);

/// Identity of a client for a [`FairSemaphore`]. Permits are shared between groups first, then between the members of a
/// group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct ClientKey {
    /// Group of the client, such as its address or its user.
    pub(crate) group: u64,
    /// Member of the group, such as one connection from that address.
    pub(crate) member: u64,
}

#[derive(Debug)]
struct Queue {
    free_permits: usize,
    waiting: Vec<Waiter>,
    recent_by_group: HashMap<u64, usize>,
    recent_by_client: HashMap<ClientKey, usize>,
    permits_until_halving: usize,
}

#[derive(Debug)]
struct Waiter {
    client: ClientKey,
    sender: oneshot::Sender<FairPermit>,
}

/// A permit for heavy work. Dropping it passes the permit on to the next client.
#[derive(Debug)]
pub(crate) struct FairPermit(Option<FairSemaphore>);

impl FairSemaphore {
    /// Creates a semaphore.
    pub(crate) fn new(permits: usize) -> FairSemaphore {
        FairSemaphore(Arc::new(Mutex::new(Queue {
            free_permits: permits,
            waiting: Vec::new(),
            recent_by_group: HashMap::new(),
            recent_by_client: HashMap::new(),
            permits_until_halving: PERMITS_PER_HALVING,
        })))
    }

    /// Returns a permit if one is free.
    pub(crate) fn try_acquire(&self, client: ClientKey) -> Option<FairPermit> {
        let mut queue = self.0.lock();
        (queue.free_permits > 0).then(|| self.grant(&mut queue, client))
    }

    /// Waits for a permit.
    pub(crate) async fn acquire(&self, client: ClientKey) -> FairPermit {
        let receiver = {
            let mut queue = self.0.lock();
            if queue.free_permits > 0 {
                return self.grant(&mut queue, client);
            }
            let (sender, receiver) = oneshot::channel();
            queue.waiting.push(Waiter { client, sender });
            receiver
        };
        // Receiving cannot fail: `self` keeps the queue alive, and the sender stays in the queue until it is used.
        receiver.await.unwrap_or(FairPermit(None))
    }

    fn grant(&self, queue: &mut Queue, client: ClientKey) -> FairPermit {
        queue.free_permits -= 1;
        queue.count(client);
        FairPermit(Some(self.clone()))
    }
}

impl Queue {
    fn count(&mut self, client: ClientKey) {
        *self.recent_by_group.entry(client.group).or_default() += 1;
        *self.recent_by_client.entry(client).or_default() += 1;
        self.permits_until_halving -= 1;
        if self.permits_until_halving == 0 {
            self.permits_until_halving = PERMITS_PER_HALVING;
            self.recent_by_group.retain(|_, permits| halve(permits));
            self.recent_by_client.retain(|_, permits| halve(permits));
        }
    }

    /// Removes and returns the next waiter: the one with the fewest recent permits and, if there are several, the one
    /// that has waited longest.
    fn next(&mut self) -> Option<Waiter> {
        self.waiting.retain(|waiter| !waiter.sender.is_closed());
        let recent = |client: &ClientKey| (self.recent_by_group.get(&client.group), self.recent_by_client.get(client));
        let (index, _) = self.waiting.iter().enumerate().min_by_key(|(_, waiter)| recent(&waiter.client))?;
        Some(self.waiting.remove(index))
    }
}

/// Halves a counter. Returns true unless it has reached 0.
fn halve(permits: &mut usize) -> bool {
    *permits /= 2;
    *permits > 0
}

impl Drop for FairPermit {
    fn drop(&mut self) {
        let Some(semaphore) = self.0.take() else { return };
        let mut queue = semaphore.0.lock();
        queue.free_permits += 1;
        while queue.free_permits > 0
            && let Some(Waiter { client, sender }) = queue.next()
        {
            let permit = semaphore.grant(&mut queue, client);
            if let Err(mut rejected) = sender.send(permit) {
                queue.free_permits += 1;
                // Dropping a permit takes the lock, which is already held here. Without its semaphore, the permit does
                // nothing on drop.
                rejected.0 = None;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use futures_util::{FutureExt as _, future::BoxFuture};

    use super::*;

    const fn client(group: u64, member: u64) -> ClientKey {
        ClientKey { group, member }
    }

    /// Returns the order in which waiting clients get the only permit.
    async fn order(waiting: &[ClientKey]) -> Vec<ClientKey> {
        let semaphore = FairSemaphore::new(1);
        let held = semaphore.acquire(waiting[0]).await;
        let acquire = |client: &ClientKey| {
            let (semaphore, client) = (semaphore.clone(), *client);
            let mut acquired = async move { (client, semaphore.acquire(client).await) }.boxed();
            assert!((&mut acquired).now_or_never().is_none());
            acquired
        };
        let mut waiting: Vec<BoxFuture<'_, (ClientKey, FairPermit)>> = waiting.iter().map(acquire).collect();
        drop(held);
        let mut order = Vec::new();
        while !waiting.is_empty() {
            let ((client, permit), _, rest) = futures_util::future::select_all(waiting).await;
            order.push(client);
            waiting = rest;
            drop(permit);
        }
        order
    }

    #[tokio::test]
    async fn a_client_with_many_requests_does_not_delay_the_others() {
        crate::base::clock::watchdog::arm();
        let (busy, quiet) = (client(1, 1), client(2, 2));
        let mut waiting = vec![busy; 100];
        waiting.push(quiet);
        assert_eq!(order(&waiting).await[0], quiet);
    }

    #[tokio::test]
    async fn connections_of_one_address_share_its_permits() {
        crate::base::clock::watchdog::arm();
        let mut waiting: Vec<ClientKey> = (0..100).map(|member| client(1, member)).collect();
        waiting.extend([client(2, 0); 3]);
        let order = order(&waiting).await;
        assert_eq!(order[0], client(2, 0));
        let last = order.iter().rposition(|client| client.group == 2).unwrap();
        assert!(last <= 6, "{last}");
    }

    #[tokio::test]
    async fn a_permit_for_a_client_that_stopped_waiting_is_free_again() {
        crate::base::clock::watchdog::arm();
        let semaphore = FairSemaphore::new(1);
        let held = semaphore.acquire(client(1, 1)).await;
        let mut given_up = Box::pin(semaphore.acquire(client(2, 2)));
        assert!((&mut given_up).now_or_never().is_none());
        drop(held);
        drop(given_up);
        assert!(semaphore.try_acquire(client(1, 1)).is_some());
    }
}
