//! Latency of a live watcher, alone and while other watchers replay the history.
//!
//! Client and server share the processors. A low-priority thread reads the replays, so that they do not delay the
//! thread of the live watcher in the client.

use std::{
    sync::{Arc, atomic::AtomicUsize},
    thread,
    time::{Duration, Instant},
};

use tokio_util::sync::CancellationToken;

use super::{
    puts::{self, CONNECTIONS, Pace, Puts},
    quantile,
    watchers::{WatchOptions, Watchers},
};
use crate::{
    options::Options,
    server::{Running, Target, remove},
};

const WATCHERS: usize = 200;
const REVISIONS: usize = 100_000;

const HISTORY_PREFIX: &str = "history/";
const LIVE_PREFIX: &str = "live/";
const VALUE_BYTES: usize = 192;
/// Number of connections that write the history.
const FILL_CONNECTIONS: usize = 64;
const FILL_MAX: Duration = Duration::from_secs(3600);
const ARRIVAL_MAX: Duration = Duration::from_secs(60);

fn watchers(options: &Options) -> usize {
    options.watchers.unwrap_or(WATCHERS)
}

fn revisions(options: &Options) -> usize {
    options.revisions.unwrap_or(REVISIONS)
}

struct Figures {
    alone: Vec<u32>,
    during: Vec<u32>,
    replay: Duration,
    events: u64,
    missing: u64,
    disorder: u64,
}

pub(crate) fn run(options: &Options, targets: &[Target]) {
    println!(
        "a live watcher at {:.0} puts/s, alone and during {} replays of {} revisions",
        options.live_rate,
        watchers(options),
        revisions(options)
    );
    println!(
        "           alone: p50 ms   p99 ms   during: p50 ms   p99 ms   times   replays: s  events/s  missing  disorder"
    );
    for target in targets {
        let figures = measure(options, target);
        let (alone, during) = (quantile(&figures.alone, 0.99), quantile(&figures.during, 0.99));
        println!(
            "  {:<8} {:>13.2} {:>8.2} {:>16.2} {:>8.2} {:>7.2} {:>12.1} {:>9.0} {:>8} {:>9}",
            target.name,
            quantile(&figures.alone, 0.5),
            alone,
            quantile(&figures.during, 0.5),
            during,
            during / alone,
            figures.replay.as_secs_f64(),
            figures.events as f64 / figures.replay.as_secs_f64(),
            figures.missing,
            figures.disorder
        );
        if figures.missing > 0 {
            println!("           stopped after {} s", options.replay_limit().as_secs());
        }
    }
}

fn measure(options: &Options, target: &Target) -> Figures {
    let (mut server, data_dir) = target.start_fresh(options, "replays");
    let value_bytes = options.value_bytes.unwrap_or(VALUE_BYTES);
    let history = Puts::new(HISTORY_PREFIX, revisions(options), value_bytes);
    puts::start(server.address, &history, Pace::Unlimited, FILL_CONNECTIONS, FILL_MAX).join().unwrap();

    let (mut alone, _) = live(options, &server, || thread::sleep(options.duration()));
    let (mut replay, mut events, mut missing, mut disorder) = (Duration::ZERO, 0, 0, 0);
    let (during, _) = live(options, &server, || {
        let reading = CancellationToken::new();
        reading.cancel();
        let watch_options = WatchOptions {
            count: watchers(options),
            prefixes: vec![HISTORY_PREFIX.to_owned()],
            start_revision: 1,
            measured: None,
            permits: None,
            reading,
            in_background: true,
            is_kv: false,
        };
        let begun = Instant::now();
        let open_watchers = Watchers::open(server.address, &watch_options);
        let all = (watchers(options) * revisions(options)) as u64;
        open_watchers.wait_events(all, options.replay_limit());
        replay = begun.elapsed();
        events = open_watchers.events();
        missing = all.saturating_sub(events);
        disorder = open_watchers.stop().1;
    });
    // Measure before and after the replays, because the load of a shared machine changes.
    alone.extend(live(options, &server, || thread::sleep(options.duration())).0);
    alone.sort_unstable();
    server.stop();
    remove(&data_dir);
    Figures { alone, during, replay, events, missing, disorder }
}

/// Returns the latencies of a live watcher while `meanwhile` runs.
fn live(options: &Options, server: &Running, meanwhile: impl FnOnce()) -> (Vec<u32>, u64) {
    let limit = options.replay_limit() + options.duration();
    let puts = Puts::new(LIVE_PREFIX, (options.live_rate * limit.as_secs_f64()) as usize, VALUE_BYTES);
    let reading = CancellationToken::new();
    reading.cancel();
    let open_watchers = Watchers::open(
        server.address,
        &WatchOptions {
            count: 1,
            prefixes: vec![LIVE_PREFIX.to_owned()],
            start_revision: 0,
            measured: Some((Arc::clone(&puts), Arc::new(AtomicUsize::new(0)))),
            permits: None,
            reading,
            in_background: false,
            is_kv: false,
        },
    );
    let putting = puts::start(server.address, &puts, Pace::Rate(options.live_rate), CONNECTIONS, limit);
    meanwhile();
    puts.end();
    putting.join().unwrap();
    assert!(open_watchers.wait_events(puts.count() as u64, ARRIVAL_MAX), "the live watcher missed events");
    open_watchers.stop()
}
