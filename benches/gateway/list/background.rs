//! Background work during a measurement: monitors the memory of the server, and puts keys at a fixed rate.

use std::{
    net::SocketAddr,
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::{Duration, Instant},
};

use super::{
    client::{Connection, TransferError},
    keys,
};
use crate::{figures::mib, load::Load, server::Running};

const SAMPLE_INTERVAL: Duration = Duration::from_millis(5);
const PUTS_PER_SECOND: u32 = 100;
/// Number of connections that send the puts in turn. A put is delayed only if the previous put on its connection takes
/// longer than 100 ms.
const PUT_CONNECTIONS: u32 = 10;
const BUFFER_BYTES: usize = 4096;

/// Growth of a server's anonymous memory.
pub(crate) struct MemoryGrowth {
    pub(crate) before_bytes: u64,
    pub(crate) peak_bytes: u64,
    /// True if the server exceeded its limit and was killed.
    pub(crate) was_killed: bool,
}

impl MemoryGrowth {
    pub(crate) fn mib(&self) -> f64 {
        mib(self.peak_bytes.saturating_sub(self.before_bytes))
    }
}

/// Runs `work`, and measures the anonymous memory of the server meanwhile. Kills the server if it exceeds `bytes_max`,
/// before the kernel kills another process.
pub(crate) fn with_memory_monitor<T>(server: &Running, bytes_max: u64, work: impl FnOnce() -> T) -> (T, MemoryGrowth) {
    let (_, before_bytes) = server.memory_bytes();
    let done = AtomicBool::new(false);
    thread::scope(|scope| {
        let watch = scope.spawn(|| {
            let mut growth = MemoryGrowth { before_bytes, peak_bytes: before_bytes, was_killed: false };
            while !done.load(Ordering::Relaxed) {
                let (_, bytes) = server.memory_bytes();
                growth.peak_bytes = growth.peak_bytes.max(bytes);
                if bytes > bytes_max && !growth.was_killed {
                    server.kill();
                    growth.was_killed = true;
                }
                thread::sleep(SAMPLE_INTERVAL);
            }
            growth
        });
        let result = {
            let _done = Done(&done);
            work()
        };
        (result, watch.join().unwrap())
    })
}

/// Sets the flag on drop, even after a panic.
struct Done<'a>(&'a AtomicBool);

impl Drop for Done<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Puts of existing keys.
#[derive(Clone, Copy)]
pub(crate) struct Puts {
    pub(crate) address: SocketAddr,
    pub(crate) keys: usize,
    pub(crate) value_bytes: usize,
}

impl Puts {
    /// Runs `work` during puts at a fixed rate. Returns `None` instead of the latencies if a put failed. Latencies are
    /// measured from the time at which a put is due.
    pub(crate) fn run_during<T>(self, work: impl FnOnce() -> T) -> (T, Option<Load>) {
        let done = AtomicBool::new(false);
        let started = Instant::now();
        thread::scope(|scope| {
            let done = &done;
            let putting: Vec<_> = (0..PUT_CONNECTIONS)
                .map(|connection_index| scope.spawn(move || self.put_until(done, started, connection_index)))
                .collect();
            let result = {
                let _done = Done(done);
                work()
            };
            let elapsed = started.elapsed();
            let all: Result<Vec<_>, TransferError> = putting.into_iter().map(|put| put.join().unwrap()).collect();
            let latencies_nanos = match all {
                Ok(all) => all.concat(),
                Err(error) => {
                    println!("  a put failed: {}", error.reason);
                    return (result, None);
                }
            };
            (result, Some(Load::new(elapsed, latencies_nanos)))
        })
    }

    /// Puts for `duration`, without other work.
    pub(crate) fn run(self, duration: Duration) -> Load {
        self.run_during(|| thread::sleep(duration)).1.unwrap()
    }

    fn put_until(self, done: &AtomicBool, started: Instant, connection_index: u32) -> Result<Vec<u64>, TransferError> {
        let mut connection = Connection::open(self.address, BUFFER_BYTES);
        let mut random = fastrand::Rng::with_seed(u64::from(connection_index));
        let mut latencies = Vec::new();
        let interval = Duration::from_secs(1) / PUTS_PER_SECOND;
        let mut due = started + interval * connection_index;
        while !done.load(Ordering::Relaxed) {
            thread::sleep(due.saturating_duration_since(Instant::now()));
            let number = random.usize(..self.keys);
            let (key, value) = (keys::key(number), keys::value(number, self.value_bytes));
            let body = format!(r#"{{"key":"{key}","value":"{value}"}}"#);
            connection.post("/v3/kv/put", &body, &mut |_| {})?;
            latencies.push(due.elapsed().as_nanos() as u64);
            due += interval * PUT_CONNECTIONS;
        }
        Ok(latencies)
    }
}
