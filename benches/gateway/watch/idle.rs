//! Memory usage of idle watchers.

use std::fs;

use tokio_util::sync::CancellationToken;

use super::watchers::{WatchOptions, Watchers};
use crate::{
    options::Options,
    server::{Target, remove},
};

/// Size of a memory page. The kernel reports socket memory in pages.
const PAGE_BYTES: u64 = 4096;
const WATCHERS: usize = 9_900;
/// Number of watchers that are opened and closed before the measurement, so that one-time allocations do not count.
const WARM_UP_WATCHERS: usize = 100;

pub(crate) fn run(options: &Options, targets: &[Target]) {
    let watchers = options.watchers.unwrap_or(WATCHERS);
    println!("{watchers} idle watchers");
    println!("           anonymous KiB each          resident KiB each             sockets (both ends) KiB each");
    let mut each = Vec::new();
    for target in targets {
        let (mut server, data_dir) = target.start_fresh(options, "idle");
        let options = WatchOptions {
            count: WARM_UP_WATCHERS.min(watchers),
            prefixes: vec!["bench/".to_owned()],
            start_revision: 0,
            measured: None,
            permits: None,
            reading: CancellationToken::new(),
            in_background: false,
            is_kv: target.has_kv_watches,
        };
        Watchers::open(server.address, &options).stop();
        let (before, sockets_before) = (server.memory_bytes(), socket_bytes());
        let open = Watchers::open(server.address, &WatchOptions { count: watchers, ..options });
        let (after, sockets_after) = (server.memory_bytes(), socket_bytes());
        let kib = |after: u64, before: u64| after.saturating_sub(before) as f64 / 1024.0 / watchers as f64;
        let anonymous = kib(after.1, before.1);
        println!(
            "  {:<8} {:>18.2} {:>31.2} {:>40.2}",
            target.name,
            anonymous,
            kib(after.0, before.0),
            kib(sockets_after, sockets_before)
        );
        each.push(anonymous);
        open.stop();
        server.stop();
        remove(&data_dir);
    }
    if let ([ours, theirs], [_, other]) = (&each[..], targets) {
        println!("  revgate / {}: {:.3}", other.name, ours / theirs);
    }
}

/// Returns the memory of all TCP sockets on the machine, in bytes.
fn socket_bytes() -> u64 {
    let text = fs::read_to_string("/proc/net/sockstat").unwrap();
    let line = text.lines().find(|line| line.starts_with("TCP:")).unwrap();
    let pages = line.split_whitespace().skip_while(|word| *word != "mem").nth(1).unwrap();
    pages.parse::<u64>().unwrap() * PAGE_BYTES
}
