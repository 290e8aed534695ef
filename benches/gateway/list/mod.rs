//! Lists of many keys: by ten clients at once, in pages, and by a slow reader.
//!
//! Servers are restarted before their memory growth is measured. Otherwise, they could reuse memory that was freed
//! earlier, and the growth would seem too small.

mod background;
mod client;
mod keys;
pub(crate) mod pages;

use std::{
    path::PathBuf,
    thread,
    time::{Duration, Instant},
};

use rustix::net::sockopt::set_socket_recv_buffer_size;

use self::{
    background::{MemoryGrowth, Puts, with_memory_monitor},
    client::{Connection, ResponseSummary, TransferError},
};
use crate::{
    figures::mib,
    fill::field,
    load::{self, Load},
    options::Options,
    server::{Running, Target, remove},
    table::Table,
};

const LISTS_AT_ONCE: usize = 10;
/// Minimum duration of the puts, which yields enough samples for a p99. The lists are repeated for this time.
const PUTS_MIN: Duration = Duration::from_secs(10);
const BUFFER_BYTES: usize = 256 * 1024;
const SLOW_BYTES_PER_SECOND: usize = 1024;
const SLOW_SOCKET_BYTES: usize = 128 * 1024;
const FAST_SOCKET_BYTES: usize = 4 * 1024 * 1024;
const ALL: &str = r#"{"key":"AA==","range_end":"AA=="}"#;

/// A server with many keys.
pub(crate) struct FilledServer<'a> {
    pub(crate) target: &'a Target,
    data_dir: PathBuf,
    pub(crate) server: Running,
    pub(crate) keys: usize,
    value_bytes: usize,
    memory_bytes_max: u64,
}

/// Measures all servers, and prints a table.
pub(crate) fn run(options: &Options, targets: &[Target]) {
    println!("lists of {} keys of 32 bytes with values of {} bytes", options.keys, options.value_bytes());
    let mut table = Table::new(targets);
    let mut filled: Vec<FilledServer> = targets.iter().map(|target| FilledServer::fill(target, options)).collect();
    for (server, filled) in filled.iter_mut().enumerate() {
        lists_at_once(filled, options.period(PUTS_MIN), server, &mut table);
    }
    for (server, filled) in filled.iter_mut().enumerate() {
        pages::all_pages(filled, server, &mut table);
    }
    for (server, filled) in filled.iter_mut().enumerate() {
        slow_reader(filled, options.slow_duration(), server, &mut table);
    }
    println!();
    table.print();
    filled.into_iter().for_each(FilledServer::remove);
}

impl<'a> FilledServer<'a> {
    /// Fills a new server with all keys in random order, and waits until it is idle.
    pub(crate) fn fill(target: &'a Target, options: &Options) -> FilledServer<'a> {
        let (keys, value_bytes) = (options.keys, options.value_bytes());
        let needed = pages::PAGE_KEYS * pages::READERS..keys::KEYS_MAX;
        assert!(needed.contains(&keys), "the number of keys must be in {needed:?}, not {keys}");
        let (server, data_dir) = target.start_fresh(options, "filled");
        keys::fill(server.address, keys, value_bytes);
        server.settle();
        FilledServer { target, data_dir, server, keys, value_bytes, memory_bytes_max: options.memory_bytes_max() }
    }

    /// Restarts the server. Returns the duration of the stop, and of the start until the server was healthy.
    pub(crate) fn restart(&mut self) -> (Duration, Duration) {
        let stop = self.server.stop();
        let (server, start) = self.target.start(&self.data_dir);
        self.server = server;
        (stop, start)
    }

    /// Returns the number of keys on the server.
    pub(crate) fn count(&self) -> usize {
        let all = r#"{"key":"AA==","range_end":"AA==","count_only":true}"#;
        field(&load::ask(self.server.address, "/v3/kv/range", all), "count").parse().unwrap()
    }

    /// Stops the server, and removes its data directory.
    pub(crate) fn remove(mut self) {
        self.server.stop();
        remove(&self.data_dir);
    }

    /// Runs `work`, and measures the memory growth of the server. If the server exceeds its limit, it is restarted, and
    /// there is no result.
    pub(crate) fn with_memory_monitor<T>(&mut self, work: impl FnOnce(&Self) -> T) -> (Option<T>, MemoryGrowth) {
        let (result, growth) = with_memory_monitor(&self.server, self.memory_bytes_max, || work(self));
        if !growth.was_killed {
            return (Some(result), growth);
        }
        println!("  {} was killed: its memory grew by {:.0} MiB", self.target.name, growth.mib());
        self.restart_with_fresh_memory();
        (None, growth)
    }

    /// Kills and starts the server, and waits until it is idle.
    fn restart_with_fresh_memory(&mut self) {
        self.server.kill();
        self.server.wait();
        self.server = self.target.start(&self.data_dir).0;
        self.server.settle();
    }

    fn puts(&self) -> Puts {
        Puts { address: self.server.address, keys: self.keys, value_bytes: self.value_bytes }
    }

    /// Lists all keys on a new connection. Returns the size of the response.
    pub(crate) fn list_once(&self) -> Result<u64, TransferError> {
        self.list(&mut Connection::open(self.server.address, BUFFER_BYTES), |_| {})
    }

    /// Lists all keys. Returns the size of the response. Calls `pace` after each piece.
    fn list(&self, connection: &mut Connection, mut pace: impl FnMut(&ResponseSummary)) -> Result<u64, TransferError> {
        let mut summary = ResponseSummary::default();
        connection.post("/v3/kv/range", ALL, &mut |piece| {
            summary.take(piece);
            pace(&summary);
        })?;
        // Base64 encodes three bytes as four.
        let checked = summary.check(self.keys, (32 + self.value_bytes) / 3 * 4);
        checked.unwrap_or_else(|error| panic!("invalid response of {}: {error}", self.target.name));
        Ok(summary.bytes)
    }
}

fn lists_at_once(filled: &mut FilledServer<'_>, duration: Duration, server: usize, table: &mut Table) {
    filled.restart_with_fresh_memory();
    let before = filled.puts().run(duration);
    let (result, growth) = filled.with_memory_monitor(|filled| {
        filled.puts().run_during(|| {
            let (started, mut seconds) = (Instant::now(), Vec::new());
            while started.elapsed() < duration {
                seconds.push(ten_lists(filled)?);
            }
            Ok::<_, TransferError>(seconds)
        })
    });
    table.add("10 lists: growth MiB", server, growth.mib());
    if let Some((seconds, puts)) = result {
        seconds.unwrap().into_iter().for_each(|seconds| table.add("10 lists s", server, seconds));
        add_puts(table, server, "10 lists", &before, &puts.unwrap());
    }
}

/// Lists all keys with ten clients. Returns the time until all are finished, in seconds.
fn ten_lists(filled: &FilledServer<'_>) -> Result<f64, TransferError> {
    let started = Instant::now();
    thread::scope(|scope| {
        let lists: Vec<_> = (0..LISTS_AT_ONCE).map(|_| scope.spawn(|| filled.list_once())).collect();
        lists.into_iter().try_for_each(|list| list.join().unwrap().map(|_| ()))
    })?;
    Ok(started.elapsed().as_secs_f64())
}

fn add_puts(table: &mut Table, server: usize, title: &str, before: &Load, during: &Load) {
    for (name, share) in [("p50", 0.5), ("p99", 0.99)] {
        let [before, during] = [before, during].map(|load| load.quantile_millis(share));
        table.add(&format!("{title}: put {name} before, ms"), server, before);
        table.add(&format!("{title}: put {name} during, ms"), server, during);
        table.add(&format!("{title}: put {name} during/before"), server, during / before);
    }
}

fn slow_reader(filled: &mut FilledServer<'_>, duration: Duration, server: usize, table: &mut Table) {
    filled.restart_with_fresh_memory();
    let before = filled.puts().run(duration);
    let name = filled.target.name;
    let mut connection = Connection::open(filled.server.address, SLOW_BYTES_PER_SECOND);
    let socket = connection.socket();
    // With a smaller buffer, the kernel would limit the speed.
    set_socket_recv_buffer_size(&socket, SLOW_SOCKET_BYTES).unwrap();
    let (result, growth) = filled.with_memory_monitor(|filled| {
        let slow_until = Instant::now() + duration;
        let pace = |_: &ResponseSummary| {
            let left = slow_until.saturating_duration_since(Instant::now());
            thread::sleep(left.min(Duration::from_secs(1)));
        };
        thread::scope(|scope| {
            let reader = scope.spawn(move || filled.list(&mut connection, pace));
            let (at_end, puts) = filled.puts().run_during(|| {
                thread::sleep(duration);
                set_socket_recv_buffer_size(&socket, FAST_SOCKET_BYTES).unwrap();
                filled.server.memory_bytes().1
            });
            (reader.join().unwrap(), at_end, puts)
        })
    });
    table.add("slow reader: growth MiB", server, growth.mib());
    let Some((end, at_end, puts)) = result else { return };
    let kept = mib(at_end.saturating_sub(growth.before_bytes));
    table.add("slow reader: growth while slow MiB", server, kept);
    add_puts(table, server, "slow reader", &before, &puts.unwrap());
    match end {
        Ok(bytes) => println!("  {name}: the slow reader received a complete response of {bytes} bytes"),
        Err(TransferError { after_bytes, reason }) => {
            println!("  {name}: the slow reader failed after {after_bytes} bytes: {reason}");
        }
    }
}
