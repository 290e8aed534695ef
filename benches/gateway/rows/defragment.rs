//! Defragmentation of a half-empty file: its duration, the latency of requests before and during it, and the file
//! sizes.

use std::{
    collections::BTreeSet,
    net::SocketAddr,
    thread,
    time::{Duration, Instant},
};

use super::{CpuTime, P99_MILLIS, print_progress, turns};
use crate::{
    figures::Figures,
    fill::{Template, field, put_op, txns},
    load::{self, Load},
    open_loop::{self, Kind},
    options::{Options, Row},
    server::{Running, Target, remove},
};

const VALUE_BYTES: usize = 1_024;
/// Interval between reads, and between writes: 200 of each per second.
const INTERVAL: Duration = Duration::from_millis(5);
/// Duration of the load before the defragmentation starts, and after it ends.
const MARGIN: Duration = Duration::from_millis(500);
/// Number of bytes that a key takes in the file in addition to its value.
const KEY_OVERHEAD_BYTES: usize = 75;
/// Number of consecutive keys that are deleted together, so that whole pages become free.
const RANGE_KEYS: usize = 256;
/// Every tenth remaining key is overwritten at the end, so that the free pages are distributed over the file.
const OVERWRITTEN_DIVISOR: usize = 10;

/// Maximum latency of a request during the defragmentation.
pub(crate) const MAX_MILLIS: &str = "max ms while defragmenting";

/// Fills each server once, and defragments a copy in each round.
pub(crate) fn run(options: &Options, targets: &[Target], figures: &mut Figures) {
    let value_bytes = options.value_bytes.unwrap_or(VALUE_BYTES);
    let keys = options.defragment_mb * 1_000_000 / (value_bytes + KEY_OVERHEAD_BYTES);
    println!(
        "defragmentation of {} MB, half of them free, with values of {value_bytes} bytes, during 200 reads/s and 200 writes/s",
        options.defragment_mb
    );
    let fill = |server: &Running| {
        fill_keys(server.address, keys, value_bytes);
        delete_half(server.address, keys, value_bytes);
    };
    let templates: Vec<Template> =
        targets.iter().map(|target| Template::fill(options, target, "defragment", fill)).collect();
    for round in 0..options.rounds(Row::Defragment) {
        for which in turns(round, targets) {
            let (mut server, data_dir) = templates[which].start(options, &targets[which], "defragment");
            one_round(options, round, &targets[which], &server, keys, figures);
            server.stop();
            remove(&data_dir);
        }
    }
    templates.into_iter().for_each(Template::remove);
}

fn one_round(options: &Options, round: usize, target: &Target, server: &Running, keys: usize, figures: &mut Figures) {
    let address = server.address;
    let value = vec![b'w'; options.value_bytes.unwrap_or(VALUE_BYTES)];
    let value = base64_simd::STANDARD.encode_to_string(value);
    let read = |n| {
        load::post(address, "/v3/kv/range", &format!(r#"{{"key":"{}"}}"#, key(remaining(pseudorandom(n, keys), keys))))
    };
    let write = |n| {
        let key = key(remaining(pseudorandom(n + 1_000_000, keys), keys));
        load::post(address, "/v3/kv/put", &format!(r#"{{"key":"{key}","value":"{value}"}}"#))
    };
    let kinds = [Kind { interval: INTERVAL, request: &read }, Kind { interval: INTERVAL, request: &write }];

    let margin = options.period(MARGIN);
    let ends_at = Instant::now() + options.duration().max(2 * margin);
    let before_loads = open_loop::run(address, &kinds, &|| Instant::now() >= ends_at);
    let sizes_before = sizes(address);
    let before = CpuTime::now(server);
    let (during_loads, took) = thread::scope(|scope| {
        let defragmentation = scope.spawn(|| {
            thread::sleep(margin);
            let started = Instant::now();
            load::ask(address, "/v3/maintenance/defragment", "{}");
            let took = started.elapsed();
            thread::sleep(margin);
            took
        });
        let during_loads = open_loop::run(address, &kinds, &|| defragmentation.is_finished());
        (during_loads, defragmentation.join().unwrap())
    });
    let requests: usize = during_loads.iter().map(Load::count).sum();
    before.add_to(figures, Row::Defragment, target.side, server, requests as f64);
    let mut add = |name: &str, value| figures.add(Row::Defragment, name, target.side, value);
    add("duration s", took.as_secs_f64());
    for (period, loads) in [("before", before_loads), ("while defragmenting", during_loads)] {
        let all = Load::new(loads[0].elapsed, loads.into_iter().flat_map(|load| load.latencies_nanos).collect());
        for (name, share) in [("p50 ms", 0.5), (P99_MILLIS, 0.99), ("max ms", 1.0)] {
            add(&format!("{name} {period}"), all.quantile_millis(share));
        }
    }
    for (when, [file, in_use]) in [("before", sizes_before), ("after", sizes(address))] {
        add(&format!("file {when} MB"), file / 1e6);
        add(&format!("in use {when} MB"), in_use / 1e6);
    }
    print_progress(round, target, Row::Defragment, &format!("{:.2} s", took.as_secs_f64()));
}

/// Returns a pseudorandom number below `end` for `n`.
fn pseudorandom(n: u64, end: usize) -> usize {
    let mixed = (n ^ (n >> 33)).wrapping_mul(0xff51_afd7_ed55_8ccd);
    let mixed = (mixed ^ (mixed >> 33)).wrapping_mul(0xc4ce_b9fe_1a85_ec53);
    ((mixed ^ (mixed >> 33)) % end as u64) as usize
}

fn is_deleted(range: usize) -> bool {
    pseudorandom(range as u64, 2) == 0
}

/// Returns the number of a key that is not deleted: `number` itself, or a key in the next remaining range.
fn remaining(number: usize, keys: usize) -> usize {
    let ranges = keys.div_ceil(RANGE_KEYS);
    let mut range = number / RANGE_KEYS;
    while is_deleted(range) {
        range = (range + 1) % ranges;
    }
    (range * RANGE_KEYS + number % RANGE_KEYS).min(keys - 1)
}

/// Returns a key by its number, in base64.
fn key(number: usize) -> String {
    base64_simd::STANDARD.encode_to_string(format!("k{number:08}"))
}

fn fill_keys(address: SocketAddr, keys: usize, value_bytes: usize) {
    let value = base64_simd::STANDARD.encode_to_string(vec![b'v'; value_bytes]);
    txns(address, keys, move |number| put_op(&key(number), &value));
}

/// Deletes a random half of the key ranges, overwrites some of the other keys, and compacts.
fn delete_half(address: SocketAddr, keys: usize, value_bytes: usize) {
    let ranges = keys.div_ceil(RANGE_KEYS);
    let deleted: Vec<usize> = (0..ranges).filter(|range| is_deleted(*range)).collect();
    let (count, deletes) = (deleted.len(), move |number: usize| {
        let (from, end) = (deleted[number] * RANGE_KEYS, (deleted[number] + 1) * RANGE_KEYS);
        format!(r#"{{"request_delete_range":{{"key":"{}","range_end":"{}"}}}}"#, key(from), key(end))
    });
    txns(address, count, deletes);
    let value = base64_simd::STANDARD.encode_to_string(vec![b'u'; value_bytes]);
    // A transaction must not write a key twice.
    let overwritten: BTreeSet<usize> =
        (0..keys).step_by(OVERWRITTEN_DIVISOR).map(|number| remaining(number, keys)).collect();
    let overwritten: Vec<usize> = overwritten.into_iter().collect();
    txns(address, overwritten.len(), move |number| put_op(&key(overwritten[number]), &value));
    let status = load::ask(address, "/v3/maintenance/status", "{}");
    let revision = field(&status, "revision");
    load::ask(address, "/v3/kv/compaction", &format!(r#"{{"revision":"{revision}","physical":true}}"#));
}

/// Returns the size of the file, and the size in use, in bytes.
fn sizes(address: SocketAddr) -> [f64; 2] {
    let status = load::ask(address, "/v3/maintenance/status", "{}");
    ["dbSize", "dbSizeInUse"].map(|name| field(&status, name).parse().unwrap())
}
