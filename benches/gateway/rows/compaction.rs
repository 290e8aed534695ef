//! Compaction of a long history: its duration, and the latency of puts before and during it.

use std::{
    cell::Cell,
    net::SocketAddr,
    rc::Rc,
    thread,
    time::{Duration, Instant},
};

use tokio_util::sync::CancellationToken;

use super::{CpuTime, P50_MILLIS, P99_MILLIS, print_progress, turns};
use crate::{
    figures::Figures,
    fill::{self, Template, field},
    load::{self, Due, Load},
    options::{Options, Row},
    server::{Running, Target, remove},
};

const REVISIONS: usize = 600_000;
/// Puts per second, independent of the response times.
const PUTS_PER_SECOND: u64 = 1_000;
/// Number of connections for the puts.
const CONNECTIONS: usize = 16;
/// Number of keys whose history is compacted.
const KEYS: usize = 10_000;
/// Minimum duration of the measurement during the compaction, so that there are enough requests for a p99.
const MEANWHILE_MIN: Duration = Duration::from_secs(2);
/// Duration of the puts before the measurement.
const WARM_UP: Duration = Duration::from_millis(500);

pub(crate) const COMPACTION_SECONDS: &str = "duration s";
/// Names of two results: the p99 latency during the compaction, and its ratio to the p99 latency before.
pub(crate) const P99_COMPACTING: &str = "p99 ms while compacting";
const P99_RATIO: &str = "p99 while compacting / before";

/// Fills each server once, and compacts a copy in each round.
pub(crate) fn run(options: &Options, targets: &[Target], figures: &mut Figures) {
    let revisions = options.revisions.unwrap_or(REVISIONS);
    println!("compaction of {revisions} revisions of {KEYS} keys during {PUTS_PER_SECOND} puts/s");
    let value_bytes = options.value_bytes();
    let templates: Vec<Template> = targets
        .iter()
        .map(|target| {
            Template::fill(options, target, "compaction", |server| {
                fill::txns(server.address, revisions, move |number| {
                    let key = base64_simd::STANDARD.encode_to_string(format!("k{:08}", number % KEYS));
                    fill::put_op(&key, &base64_simd::STANDARD.encode_to_string(format!("{number:0value_bytes$}")))
                });
            })
        })
        .collect();
    for round in 0..options.rounds(Row::Compaction) {
        for which in turns(round, targets) {
            let (mut server, data_dir) = templates[which].start(options, &targets[which], "compaction");
            one_round(options, round, &targets[which], &server, figures);
            server.stop();
            remove(&data_dir);
        }
    }
    templates.into_iter().for_each(Template::remove);
}

fn one_round(options: &Options, round: usize, target: &Target, server: &Running, figures: &mut Figures) {
    let value = base64_simd::STANDARD.encode_to_string(vec![b'v'; options.value_bytes()]);
    let put = load::post(server.address, "/v3/kv/put", &format!(r#"{{"key":"Zm9v","value":"{value}"}}"#));
    put_at_fixed_rate(server.address, &put, Until::Elapsed(options.period(WARM_UP)));
    let before_load = put_at_fixed_rate(server.address, &put, Until::Elapsed(options.duration()));

    let response = load::ask(server.address, "/v3/kv/range", r#"{"key":"Zm9v"}"#);
    let body = format!(r#"{{"revision":"{}","physical":true}}"#, field(&response, "revision"));
    let before = CpuTime::now(server);
    let is_over = CancellationToken::new();
    let compacting = thread::spawn({
        let (address, guard) = (server.address, is_over.clone().drop_guard());
        move || {
            // Ends the puts even if the request fails.
            let _guard = guard;
            let started = Instant::now();
            load::ask(address, "/v3/kv/compaction", &body);
            started.elapsed()
        }
    });
    let during_load = put_at_fixed_rate(server.address, &put, Until::Stopped(is_over, options.period(MEANWHILE_MIN)));
    let took = compacting.join().unwrap();
    before.add_to(figures, Row::Compaction, target.side, server, during_load.count() as f64);
    let mut add = |name: &str, value| figures.add(Row::Compaction, name, target.side, value);
    add(COMPACTION_SECONDS, took.as_secs_f64());
    for (name, load) in [("before", &before_load), ("while compacting", &during_load)] {
        for (quantile, share) in [(P50_MILLIS, 0.5), (P99_MILLIS, 0.99), ("max ms", 1.0)] {
            add(&format!("{quantile} {name}"), load.quantile_millis(share));
        }
    }
    add(P99_RATIO, during_load.quantile_millis(0.99) / before_load.quantile_millis(0.99));
    add("puts/s while compacting", during_load.per_second());
    print_progress(round, target, Row::Compaction, &format!("{:.2} s", took.as_secs_f64()));
}

/// End condition of a load.
enum Until {
    Elapsed(Duration),
    /// The token is cancelled, and the time has passed.
    Stopped(CancellationToken, Duration),
}

/// Puts at a fixed rate. Latencies are measured from the time at which a put is due.
fn put_at_fixed_rate(address: SocketAddr, put: &Rc<[u8]>, until: Until) -> Load {
    let started = Instant::now();
    let ends = move || match &until {
        Until::Elapsed(limit) => started.elapsed() >= *limit,
        Until::Stopped(is_over, least) => started.elapsed() >= *least && is_over.is_cancelled(),
    };
    let (put, sent) = (Rc::clone(put), Cell::new(0_u64));
    let next = move |_| {
        let at = started + Duration::from_nanos(sent.get() * 1_000_000_000 / PUTS_PER_SECOND);
        sent.set(sent.get() + 1);
        (!ends()).then(|| Due { at, kind: 0, request: Rc::clone(&put) })
    };
    load::run_kinds(address, CONNECTIONS, 1, next).remove(0)
}
