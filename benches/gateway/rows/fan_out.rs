//! Many watchers of one prefix: throughput and latency of events.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

use super::{P50_MILLIS, P99_MILLIS, print_progress, turns};
use crate::{
    figures::Figures,
    options::{Options, Row},
    server::{Running, Target, cpu_seconds, remove},
    watch::{
        puts::{self, CONNECTIONS, Pace, Puts},
        quantile,
        watchers::{WatchOptions, Watchers},
    },
};

const WATCHERS: usize = 1_000;
const PREFIX: &str = "bench/";
const PUTS_MAX: usize = 1 << 20;
const VALUE_BYTES: usize = 192;
const WARM_UP: Duration = Duration::from_secs(1);
/// Time limit for the last events to arrive.
const ARRIVAL_MAX: Duration = Duration::from_secs(30);
/// Rate of the latency measurement, as a share of the throughput of the slowest server.
const RATE_SHARE: f64 = 0.9;

/// Result of one measurement.
struct Delivery {
    puts_per_second: f64,
    deliveries_per_second: f64,
    /// Times from sending a put until a watcher received its event, in microseconds, sorted.
    latencies: Vec<u32>,
    server_micros: f64,
    client_micros: f64,
}

/// Measures the throughput of each server, then the latency at a rate that every server can sustain.
pub(crate) fn run(options: &Options, targets: &[Target], figures: &mut Figures) {
    println!("puts that are delivered to {} watchers, {} s each", watchers(options), options.seconds);
    for round in 0..options.rounds(Row::FanOut) {
        let mut slowest = f64::INFINITY;
        for which in turns(round, targets) {
            let delivery = measure(options, &targets[which], None);
            slowest = slowest.min(delivery.puts_per_second);
            let mut add = |name: &str, value| figures.add(Row::FanOut, name, targets[which].side, value);
            add("deliveries/s", delivery.deliveries_per_second);
            add("CPU µs/delivery", delivery.server_micros);
            add("client CPU µs/delivery", delivery.client_micros);
            print_progress(
                round,
                &targets[which],
                Row::FanOut,
                &format!("{:.0} deliveries/s", delivery.deliveries_per_second),
            );
        }
        let rate = (slowest * RATE_SHARE).max(1.0);
        for which in turns(round, targets) {
            let delivery = measure(options, &targets[which], Some(rate));
            for (name, share) in [(P50_MILLIS, 0.5), (P99_MILLIS, 0.99), ("p99.9 ms", 0.999)] {
                let millis = quantile(&delivery.latencies, share);
                figures.add(Row::FanOut, &format!("same rate: {name}"), targets[which].side, millis);
            }
        }
    }
}

fn watchers(options: &Options) -> usize {
    options.watchers.unwrap_or(WATCHERS)
}

fn measure(options: &Options, target: &Target, rate: Option<f64>) -> Delivery {
    let (mut server, data_dir) = target.start_fresh(options, "fan-out");
    let (watchers, duration) = (watchers(options), options.duration());
    let puts = Puts::new(PREFIX, PUTS_MAX, options.value_bytes.unwrap_or(VALUE_BYTES));
    let permits = Arc::new(Semaphore::new(options.window));
    let first_measured = Arc::new(AtomicUsize::new(usize::MAX));
    let reading = CancellationToken::new();
    reading.cancel();
    let fleet = Watchers::open(
        server.address,
        &WatchOptions {
            count: watchers,
            prefixes: vec![PREFIX.to_owned()],
            start_revision: 0,
            measured: Some((Arc::clone(&puts), Arc::clone(&first_measured))),
            permits: rate.is_none().then(|| Arc::clone(&permits)),
            reading,
            in_background: false,
            is_kv: target.has_kv_watches,
        },
    );
    let pace = rate.map_or(Pace::Permits(permits), Pace::Rate);
    let connections = if rate.is_some() { CONNECTIONS } else { options.window };
    let warm_up = options.period(WARM_UP);
    let putting = puts::start(server.address, &puts, pace, connections, warm_up + duration);
    thread::sleep(warm_up);
    first_measured.store(puts.count(), Ordering::SeqCst);
    let before = Moment::now(&server, &fleet, &puts);
    thread::sleep(duration);
    let after = Moment::now(&server, &fleet, &puts);
    putting.join().unwrap();
    let all = (puts.count() * watchers) as u64;
    assert!(fleet.wait_events(all, ARRIVAL_MAX), "{} of {all} events arrived", fleet.events());
    let (latencies, disorder) = fleet.stop();
    assert_eq!(disorder, 0, "events out of order, missing or repeated");
    server.stop();
    remove(&data_dir);
    let seconds = (after.at - before.at).as_secs_f64();
    let events = (after.events - before.events) as f64;
    Delivery {
        puts_per_second: (after.puts - before.puts) as f64 / seconds,
        deliveries_per_second: events / seconds,
        latencies,
        server_micros: (after.server_seconds - before.server_seconds) * 1e6 / events,
        client_micros: (after.client_seconds - before.client_seconds) * 1e6 / events,
    }
}

struct Moment {
    at: Instant,
    events: u64,
    puts: usize,
    server_seconds: f64,
    client_seconds: f64,
}

impl Moment {
    fn now(server: &Running, fleet: &Watchers, puts: &Puts) -> Moment {
        Moment {
            at: Instant::now(),
            events: fleet.events(),
            puts: puts.count(),
            server_seconds: server.cpu_seconds(),
            client_seconds: cpu_seconds("self"),
        }
    }
}
