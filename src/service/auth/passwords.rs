//! Hashing and checking of passwords, which is slow by design.
//!
//! Password jobs use at most half of the CPU cores, but at least one. Users get equal shares, and so do different
//! passwords for the same user. Guessing passwords therefore does not delay the logins of other users.

use std::{
    hash::{BuildHasher, RandomState},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use tokio::{sync::Semaphore, time::timeout};
use zeroize::Zeroizing;

use crate::{
    base::{error::ApiError, task::pool::run_blocking},
    cluster::node::{ClientKey, FairSemaphore},
    store::auth::{self, AuthStore},
};

/// Maximum number of jobs that wait.
const WAITING_JOBS_MAX: usize = 1024;
/// Identity for jobs that belong to no known user.
pub(super) const UNKNOWN_USER: ClientKey = ClientKey { group: 0, member: 0 };

/// A limited pool of jobs that hash and check passwords. Cheap to clone.
#[derive(Clone, Debug)]
pub(super) struct Passwords {
    cost: u32,
    /// Limits the number of jobs that run at the same time.
    running: FairSemaphore,
    /// Limits the number of jobs that run or wait.
    queued: Arc<Semaphore>,
    wait_max: Duration,
    /// Random key for the hashes that identify jobs in the queue, so that these hashes reveal nothing about passwords.
    key: RandomState,
}

impl Passwords {
    /// Creates a pool that hashes with the given cost and runs at most `jobs_max` jobs at the same time.
    pub(super) fn new(cost: u32, wait_max: Duration, jobs_max: usize) -> Passwords {
        Passwords {
            cost,
            running: FairSemaphore::new(jobs_max),
            queued: Arc::new(Semaphore::new(jobs_max + WAITING_JOBS_MAX)),
            wait_max,
            key: RandomState::new(),
        }
    }

    /// Returns the hash of a password in base64, the encoding that commands use.
    pub(super) async fn hash(&self, password: Zeroizing<String>) -> Result<String, ApiError> {
        let cost = self.cost;
        let hash = self.run(UNKNOWN_USER, move || auth::hash_password(&password, cost)).await?;
        Ok(base64_simd::STANDARD.encode_to_string(hash))
    }

    /// Returns true if a hash belongs to a password. A failed check takes the same time for every user of the store.
    pub(super) async fn check(
        &self,
        password: Arc<Zeroizing<String>>,
        hash: Bytes,
        store: Arc<AuthStore>,
    ) -> Result<bool, ApiError> {
        let (cost, user) = (self.cost, self.key.hash_one(&hash));
        let client = ClientKey { group: user, member: self.key.hash_one((&hash, password.as_str())) };
        let check = move || Ok(auth::check_password(&password, &hash, || store.password_cost_max(cost)));
        self.run(client, check).await
    }

    /// Runs a job as soon as `client` gets one of the permits. Fails if the queue is full, or if the wait takes too
    /// long.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        client: ClientKey,
        job: impl FnOnce() -> Result<T, ApiError> + Send + 'static,
    ) -> Result<T, ApiError> {
        let _queued = self.queued.try_acquire().map_err(|_| ApiError::TooManyRequests)?;
        let running = timeout(self.wait_max, self.running.acquire(client)).await.map_err(|_| ApiError::Timeout)?;
        run_blocking(running, job).await
    }
}
