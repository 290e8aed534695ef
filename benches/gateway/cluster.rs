//! Clusters of three members on one machine.

use std::{
    fs,
    io::{self, Read as _, Write as _},
    net::{SocketAddr, TcpStream},
    path::PathBuf,
    rc::Rc,
    thread,
    time::{Duration, Instant},
};

use crate::{
    figures::Figures,
    fill, load,
    open_loop::{self, Kind},
    options::{Options, Row},
    rows::{print_progress, turns},
    server::{Running, Target, free_addresses, is_healthy, remove},
};

const WAIT_MAX: Duration = Duration::from_secs(300);
/// Time after which the client that measures a pause gives up a put and sends the next one.
const ATTEMPT_MAX: Duration = Duration::from_millis(50);

/// Loads of puts: the name of the result, the member counted from the leader, and the number of connections.
pub(crate) const PUTS: [(&str, usize, usize); 4] = [
    ("put-1 requests/s", 0, 1),
    ("put-64 requests/s", 0, 64),
    ("put-512 requests/s", 0, 512),
    ("follower put-64 requests/s", 1, 64),
];
/// Loads of linearizable gets, like [`PUTS`]. The report omits them.
const GETS: [(&str, usize, usize); 3] =
    [("get-1 requests/s", 0, 1), ("get-64 requests/s", 0, 64), ("follower get-64 requests/s", 1, 64)];
pub(crate) const HANDOVER_MILLIS: &str = "pause after SIGTERM ms";
pub(crate) const FAILOVER_MILLIS: &str = "pause after SIGKILL ms";
pub(crate) const CATCH_UP_SECONDS: &str = "catch-up s";
pub(crate) const P99_CATCHING_UP: &str = "p99 ms while catching up";
pub(crate) const P99_AFTERWARDS: &str = "p99 ms afterwards";

struct Cluster<'a> {
    target: &'a Target,
    flags: &'a [&'a str],
    dir: PathBuf,
    /// Three client addresses, and then three peer addresses.
    addresses: [SocketAddr; 6],
    members: Vec<Running>,
}

impl<'a> Cluster<'a> {
    fn start(options: &Options, target: &'a Target, flags: &'a [&'a str]) -> Cluster<'a> {
        let dir = target.data_dir(options, "cluster");
        remove(&dir);
        fs::create_dir_all(&dir).unwrap();
        let mut cluster = Cluster { target, flags, dir, addresses: free_addresses(), members: Vec::new() };
        cluster.members = (0..3).map(|number| cluster.start_member(number)).collect();
        cluster
    }

    fn start_member(&self, number: usize) -> Running {
        let data_dir = self.dir.join(number.to_string());
        self.target.start_member(&data_dir, self.addresses[number], (number, &self.addresses[3..]), self.flags)
    }

    /// Waits until all members are healthy, and returns the number of the leader.
    fn leader(&self) -> usize {
        self.members.iter().for_each(|member| wait_until_healthy(member.address));
        let mut statuses = self.members.iter().map(|member| load::ask(member.address, "/v3/maintenance/status", "{}"));
        statuses.position(|status| fill::field(&status, "leader") == fill::field(&status, "member_id")).unwrap()
    }

    /// Ends the leader while a client writes to a follower. Returns the longest time between two puts, in milliseconds.
    fn pause_millis(&mut self, end: fn(&mut Running)) -> f64 {
        let leader = self.leader();
        let follower = self.addresses[(leader + 1) % 3];
        let (mut last, mut longest, mut puts_after) = (Instant::now(), Duration::ZERO, 0);
        thread::scope(|scope| {
            let ending = scope.spawn(|| end(&mut self.members[leader]));
            while puts_after < 10 {
                assert!(last.elapsed() < WAIT_MAX, "the cluster accepts no writes");
                if try_put(follower).is_ok_and(|is_written| is_written) {
                    longest = longest.max(std::mem::replace(&mut last, Instant::now()).elapsed());
                    puts_after += usize::from(ending.is_finished());
                }
            }
        });
        self.members[leader].wait();
        self.members[leader] = self.start_member(leader);
        longest.as_secs_f64() * 1000.0
    }
}

impl Drop for Cluster<'_> {
    fn drop(&mut self) {
        self.members.clear();
        remove(&self.dir);
    }
}

fn wait_until_healthy(address: SocketAddr) {
    let started = Instant::now();
    while !is_healthy(address) {
        assert!(started.elapsed() < WAIT_MAX, "the member at {address} is not healthy");
        thread::sleep(Duration::from_millis(20));
    }
}

fn base64(bytes: impl AsRef<[u8]>) -> String {
    base64_simd::STANDARD.encode_to_string(bytes)
}

fn put(address: SocketAddr, number: u64) -> Rc<[u8]> {
    let (key, value) = (base64(format!("bench/{}", number % 1_000)), base64([b'v'; 256]));
    load::post(address, "/v3/kv/put", &format!(r#"{{"key":"{key}","value":"{value}"}}"#))
}

fn try_put(address: SocketAddr) -> io::Result<bool> {
    let (mut stream, mut status) = (TcpStream::connect(address)?, [0; 12]);
    stream.set_read_timeout(Some(ATTEMPT_MAX))?;
    stream.write_all(&put(address, 0))?;
    stream.read_exact(&mut status)?;
    Ok(status.ends_with(b"200"))
}

/// Measures puts, gets, and the pause of writes when the leader ends.
pub(crate) fn run(options: &Options, targets: &[Target], figures: &mut Figures) {
    println!("clusters of three members");
    for round in 0..options.rounds(Row::Cluster) {
        for target in turns(round, targets).map(|which| &targets[which]) {
            let mut add = |name: &str, value| figures.add(Row::Cluster, name, target.side, value);
            let mut cluster = Cluster::start(options, target, &[]);
            for (name, offset, connections) in PUTS {
                let address = cluster.addresses[(cluster.leader() + offset) % 3];
                let puts: Vec<_> = (0..1_000).map(|number| put(address, number)).collect();
                add(name, load::run_for(address, connections, options.duration(), &puts).per_second());
            }
            for (name, offset, connections) in GETS {
                let address = cluster.addresses[(cluster.leader() + offset) % 3];
                let get = load::post(address, "/v3/kv/range", &format!(r#"{{"key":"{}"}}"#, base64("bench/0")));
                add(name, load::run_for(address, connections, options.duration(), &[get]).per_second());
            }
            let (handover, failover) =
                (cluster.pause_millis(|leader| _ = leader.stop()), cluster.pause_millis(|leader| leader.kill()));
            add(HANDOVER_MILLIS, handover);
            add(FAILOVER_MILLIS, failover);
            print_progress(round, target, Row::Cluster, &format!("SIGTERM {handover:.0} ms, SIGKILL {failover:.0} ms"));
        }
    }
}

/// Measures how a follower catches up after the leader has purged the entries that it missed.
pub(crate) fn run_snapshot(options: &Options, targets: &[Target], figures: &mut Figures) {
    println!("a follower that missed {} values of 11,000 bytes", options.keys / 10);
    for round in 0..options.rounds(Row::ClusterSnapshot) {
        for which in turns(round, targets) {
            snapshot_round(options, round, &targets[which], figures);
        }
    }
}

fn snapshot_round(options: &Options, round: usize, target: &Target, figures: &mut Figures) {
    let flags = ["--quota-backend-bytes=8000000000"];
    let mut cluster = Cluster::start(options, target, &flags);
    let leader = cluster.leader();
    let (address, away) = (cluster.addresses[leader], (leader + 1) % 3);
    cluster.members[away].stop();
    let value = base64([b'v'; 11_000]);
    fill::txns(address, options.keys / 10, move |number| fill::put_op(&base64(number.to_string()), &value));
    // etcd purges its log by the number of entries, revgate by their size.
    let numbers = std::cell::RefCell::new(0..options.keys as u64 / 50);
    load::run(address, 64, move |_| numbers.borrow_mut().next().map(|number| put(address, number)));
    cluster.members[leader].settle();
    let puts = [Kind { interval: Duration::from_millis(5), request: &|number| put(address, number) }];
    let (started, follower) = (Instant::now(), cluster.addresses[away]);
    cluster.members[away] = cluster.start_member(away);
    let catching_up = thread::spawn(move || wait_until_healthy(follower));
    let during = open_loop::run(address, &puts, &|| catching_up.is_finished()).remove(0).quantile_millis(0.99);
    catching_up.join().unwrap();
    let seconds = started.elapsed().as_secs_f64();
    cluster.members[away].settle();
    let end = Instant::now() + 5 * options.duration();
    let quiet = open_loop::run(address, &puts, &|| Instant::now() > end).remove(0).quantile_millis(0.99);
    for (name, value) in [(CATCH_UP_SECONDS, seconds), (P99_CATCHING_UP, during), (P99_AFTERWARDS, quiet)] {
        figures.add(Row::ClusterSnapshot, name, target.side, value);
    }
    print_progress(round, target, Row::ClusterSnapshot, &format!("{seconds:.1} s"));
}
