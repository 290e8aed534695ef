//! Tests for the limits on concurrent password jobs.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::{
    future::{Future, poll_fn},
    sync::{Arc, Condvar, Mutex},
    task::Poll,
    time::Duration,
};

use super::passwords::{Passwords, UNKNOWN_USER};
use crate::base::error::ApiError;

const LONG: Duration = Duration::from_secs(600);
const CLIENTS: usize = 50;

/// A gate that blocks jobs until it is opened, and counts the jobs inside.
#[derive(Default)]
struct Gate {
    state: Mutex<(usize, usize, bool)>,
    changed: Condvar,
}

impl Gate {
    fn pass(&self) -> Result<(), ApiError> {
        let mut state = self.state.lock().unwrap();
        state.0 += 1;
        state.1 = state.1.max(state.0);
        self.changed.notify_all();
        let mut state = self.changed.wait_while(state, |(_, _, open)| !*open).unwrap();
        state.0 -= 1;
        Ok(())
    }

    fn wait_for_inside(&self, inside: usize) {
        drop(self.changed.wait_while(self.state.lock().unwrap(), |(now, ..)| *now < inside).unwrap());
    }

    fn open(&self) {
        self.state.lock().unwrap().2 = true;
        self.changed.notify_all();
    }

    fn most_inside(&self) -> usize {
        self.state.lock().unwrap().1
    }
}

#[tokio::test]
async fn fifty_clients_that_authenticate_use_two_threads_and_do_not_block_the_runtime() {
    crate::base::clock::watchdog::arm();
    let passwords = Passwords::new(4, LONG, 2);
    let gate = Arc::new(Gate::default());
    let work: Vec<_> = (0..CLIENTS)
        .map(|_| {
            let (passwords, gate) = (passwords.clone(), Arc::clone(&gate));
            tokio::spawn(async move { passwords.run(UNKNOWN_USER, move || gate.pass()).await })
        })
        .collect();
    // All fifty jobs are started, and none can finish. This runtime has one thread. Other tasks still run on it, which
    // shows that the jobs do not block it.
    let inside = Arc::clone(&gate);
    tokio::task::spawn_blocking(move || inside.wait_for_inside(2)).await.unwrap();
    for _ in 0..CLIENTS {
        tokio::spawn(async {}).await.unwrap();
    }
    assert!(work.iter().all(|work| !work.is_finished()));
    gate.open();
    for work in work {
        work.await.unwrap().unwrap();
    }
    assert_eq!(gate.most_inside(), 2);
}

#[tokio::test]
async fn refuses_jobs_when_the_queue_is_full() {
    crate::base::clock::watchdog::arm();
    let passwords = Passwords::new(4, LONG, 1);
    let gate = Arc::new(Gate::default());
    let mut work = Vec::new();
    loop {
        let (passwords, held) = (passwords.clone(), Arc::clone(&gate));
        let mut passing = Box::pin(async move { passwords.run(UNKNOWN_USER, move || held.pass()).await });
        // The first poll either queues the job or refuses it.
        match poll_fn(|context| Poll::Ready(passing.as_mut().poll(context))).await {
            Poll::Ready(refused) => {
                assert_eq!(refused, Err(ApiError::TooManyRequests));
                gate.open();
                break;
            }
            Poll::Pending => work.push(passing),
        }
    }
    assert_eq!(work.len(), 1 + 1024);
    for work in work {
        work.await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_job_fails_if_it_waits_too_long() {
    crate::base::clock::watchdog::arm();
    let passwords = Passwords::new(4, Duration::from_secs(7), 1);
    let gate = Arc::new(Gate::default());
    let (first, held) = (passwords.clone(), Arc::clone(&gate));
    let first = tokio::spawn(async move { first.run(UNKNOWN_USER, move || held.pass()).await });
    tokio::task::yield_now().await;
    let second = tokio::spawn(async move { passwords.run(UNKNOWN_USER, || Ok(())).await });
    tokio::task::yield_now().await;
    tokio::time::advance(Duration::from_secs(8)).await;
    assert_eq!(second.await.unwrap(), Err(ApiError::Timeout));
    gate.open();
    first.await.unwrap().unwrap();
}
