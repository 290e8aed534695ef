//! Latency of puts while watchers do not read, and the time until the watchers have caught up.
//!
//! The speed of a disk varies, so each round measures both servers with and without watchers.

use std::time::{Duration, Instant};

use tokio_util::sync::CancellationToken;

use super::{
    puts::{self, CONNECTIONS, Pace, Puts},
    quantile,
    watchers::{WatchOptions, Watchers},
};
use crate::{
    figures::mib,
    options::{Options, Row},
    server::{Target, remove},
};

const WATCHERS: usize = 100;

const PREFIX: &str = "bench/";
const VALUE_BYTES: usize = 1023;

struct Figures {
    p50_millis: f64,
    p99_millis: f64,
    puts: usize,
    growth_mib: f64,
    caught_up: Duration,
    missing: u64,
    disorder: u64,
}

pub(crate) fn run(options: &Options, targets: &[Target]) {
    let (watchers, seconds) = (options.watchers.unwrap_or(WATCHERS), options.seconds);
    println!("{:.0} puts/s for {seconds} s, without and with {watchers} watchers that do not read", options.rate);
    println!("                      puts   p50 ms   p99 ms  anonymous MiB grow  caught up in s   missing  disorder");
    let mut rounds: Vec<Vec<[Figures; 2]>> = targets.iter().map(|_| Vec::new()).collect();
    for _ in 0..options.rounds(Row::Stalled) {
        for (target, rounds) in targets.iter().zip(&mut rounds) {
            let round = [0, watchers].map(|watchers| {
                let figures = measure(options, target, watchers);
                print_line(target, watchers, &figures);
                figures
            });
            rounds.push(round);
        }
    }
    for (target, rounds) in targets.iter().zip(&rounds) {
        let median = |figure: fn(&[Figures; 2]) -> f64| {
            let mut figures: Vec<f64> = rounds.iter().map(figure).collect();
            figures.sort_by(f64::total_cmp);
            figures[figures.len() / 2]
        };
        println!(
            "  {:<8} p99: {:.2} ms without watchers, {:.2} ms with (ratio {:.3}); additional memory growth {:.1} MiB",
            target.name,
            median(|[without, _]| without.p99_millis),
            median(|[_, with]| with.p99_millis),
            median(|[without, with]| with.p99_millis / without.p99_millis),
            median(|[without, with]| with.growth_mib - without.growth_mib)
        );
    }
}

fn print_line(target: &Target, watchers: usize, figures: &Figures) {
    println!(
        "  {:<8} {watchers:>5} {:>8} {:>8.2} {:>8.2} {:>19.1} {:>15.1} {:>9} {:>9}",
        target.name,
        figures.puts,
        figures.p50_millis,
        figures.p99_millis,
        figures.growth_mib,
        figures.caught_up.as_secs_f64(),
        figures.missing,
        figures.disorder
    );
}

fn measure(options: &Options, target: &Target, watchers: usize) -> Figures {
    let (mut server, data_dir) = target.start_fresh(options, "stalled");
    let puts_max = (options.rate * options.duration().as_secs_f64()) as usize + CONNECTIONS;
    let puts = Puts::new(PREFIX, puts_max, options.value_bytes.unwrap_or(VALUE_BYTES));
    let reading = CancellationToken::new();
    let watch_options = WatchOptions {
        count: watchers,
        prefixes: vec![PREFIX.to_owned()],
        start_revision: 0,
        measured: None,
        permits: None,
        reading: reading.clone(),
        in_background: false,
        is_kv: false,
    };
    let open_watchers = Watchers::open(server.address, &watch_options);
    let before = server.memory_bytes().1;
    let putting = puts::start(server.address, &puts, Pace::Rate(options.rate), CONNECTIONS, options.duration());
    let latencies = putting.join().unwrap();
    let growth = server.memory_bytes().1.saturating_sub(before);
    let read_from = Instant::now();
    reading.cancel();
    let all = (latencies.len() * watchers) as u64;
    open_watchers.wait_events(all, options.replay_limit());
    let caught_up = read_from.elapsed();
    let missing = all.saturating_sub(open_watchers.events());
    let (_, disorder) = open_watchers.stop();
    server.stop();
    remove(&data_dir);
    Figures {
        p50_millis: quantile(&latencies, 0.5),
        p99_millis: quantile(&latencies, 0.99),
        puts: latencies.len(),
        growth_mib: mib(growth),
        caught_up,
        missing,
        disorder,
    }
}
