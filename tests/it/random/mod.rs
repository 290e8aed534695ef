//! Sends random requests for the whole API to a server with little memory and few descriptors, which is killed
//! repeatedly.
//!
//! No request may stop the server or block other clients. After each restart, the server must soon be ready and have
//! every acknowledged write.
//!
//! `REVGATE_RANDOM_SECONDS` sets the duration of the test. `REVGATE_RANDOM_SEED` repeats the requests of a run, except
//! for their timing and the revisions in them.

mod atoms;
mod journal;
mod messages;
mod misuse;
mod requests;
mod writer;

use std::{
    env,
    net::SocketAddr,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use serde_json::{Value, json};

use self::{
    atoms::ADMIN,
    journal::{Explain, Journal},
    misuse::{Misuser, glimpse},
    requests::Requests,
    writer::{Writer, log_in, note},
};
use crate::support::{ANSWER_MAX, Client, Limits, Server};

const LIMITS: Limits = Limits { memory_bytes: 1 << 30, descriptors: 128 };
const WRITERS: usize = 2;
const CLIENTS: usize = 3;
const MISUSERS: usize = 2;
/// Default duration of a run, in seconds.
const RUN_SECONDS: u64 = 8;
/// Maximum time between a start of the server and its kill, in milliseconds.
const LIFE_MILLIS_MAX: u64 = 8_000;
/// Interval between two checks of the server and its clients.
const LOOK_INTERVAL: Duration = Duration::from_millis(5);
/// Paths whose responses may never end, or may depend on the request of another client.
const ENDLESS: [&str; 6] = [
    "/v3/watch",
    "/v3/lease/keepalive",
    "/v3/maintenance/snapshot",
    "/v3/election/observe",
    "/v3/election/campaign",
    "/v3/lock/lock",
];

#[test]
#[ignore = "takes several seconds: .ci/run random_requests"]
fn survives_random_requests_and_keeps_acknowledged_writes() {
    let seed = number_from("REVGATE_RANDOM_SEED").unwrap_or_else(crate::support::seed);
    let run = Duration::from_secs(number_from("REVGATE_RANDOM_SECONDS").unwrap_or(RUN_SECONDS));
    println!("REVGATE_RANDOM_SEED={seed}");
    let data = tempfile::tempdir().unwrap();
    let journal = Arc::new(Journal::default());
    let _explain = Explain(Arc::clone(&journal));
    let mut random = fastrand::Rng::with_seed(seed);
    let mut writers: Vec<Writer> = (0..WRITERS).map(|number| Writer::new(number, random.fork())).collect();
    let (mut left, mut lives) = (run, 0);
    loop {
        let server = start(data.path(), &mut random, &journal, &mut writers);
        if lives == 0 {
            add_admin(&mut server.client());
        }
        if left.is_zero() && lives > 0 {
            break;
        }
        let life = Duration::from_millis(random.u64(..LIFE_MILLIS_MAX)).min(left);
        writers = live(server, life, &mut random, &journal, writers);
        (left, lives) = (left - life, lives + 1);
    }
    let longest_wait = writers.iter().map(|writer| writer.longest_wait).max();
    println!("{}{lives} lives, longest wait for a small request: {longest_wait:?}", journal.summary());
}

fn number_from(variable: &str) -> Option<u64> {
    let text = env::var(variable).ok()?;
    Some(text.parse().unwrap_or_else(|error| panic!("{variable}={text}: {error}")))
}

/// Starts the server, and checks that it has every acknowledged write.
fn start(data_dir: &Path, random: &mut fastrand::Rng, journal: &Journal, writers: &mut [Writer]) -> Server {
    let quota = (random.u64(200..800) << 20).to_string();
    let snapshot_count = random.u64(100..10_000).to_string();
    let flags = [
        ["--quota-backend-bytes", &quota],
        ["--snapshot-count", &snapshot_count],
        ["--bcrypt-cost", "4"],
        ["--drain-timeout", "1s"],
        // The log is printed after a failure, and should not be full of slow requests.
        ["--warning-unary-request-duration", "0"],
        ["--warning-apply-duration", "10s"],
    ];
    let started = Instant::now();
    let mut server = Server::start_limited(data_dir, flags.as_flattened(), LIMITS);
    let took = started.elapsed();
    println!("ready after {took:?}, {} MiB", server.data_bytes() >> 20);
    for writer in writers {
        writer.check(&mut server.client(), journal);
    }
    assert!(server.is_alive());
    server
}

fn add_admin(client: &mut Client) {
    client.call("/v3/auth/user/add", &json!({"name": ADMIN, "password": ADMIN}));
    client.call("/v3/auth/user/grant", &json!({"user": ADMIN, "role": ADMIN}));
}

/// Disables authentication, because most random requests would fail otherwise.
fn allow_all(client: &mut Client) {
    log_in(client);
    // Fails if authentication is already off.
    let _ = client.post("/v3/auth/disable", "{}");
}

/// A guard that stops the clients of a server when it is dropped, also if the test fails.
struct Stop(Arc<AtomicBool>);

impl Drop for Stop {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Sends random requests for a while, then kills the server.
fn live(
    mut server: Server,
    life: Duration,
    random: &mut fastrand::Rng,
    journal: &Arc<Journal>,
    writers: Vec<Writer>,
) -> Vec<Writer> {
    let stop = Stop(Arc::default());
    let address = server.address();
    allow_all(&mut server.client());
    let status = server.client().post("/v3/maintenance/status", "{}").ok().map(|answer| answer.text());
    let status: Value = status.and_then(|text| serde_json::from_str(&text).ok()).unwrap_or_default();
    let member = status["header"]["member_id"].as_str().and_then(|id| id.parse().ok()).unwrap_or_default();
    let (mut running, has_succeeded) = (Vec::new(), Arc::new(AtomicBool::new(false)));
    for mut writer in writers {
        let (client, journal, stop) = (server.client(), Arc::clone(journal), Arc::clone(&stop.0));
        let has_succeeded = Arc::clone(&has_succeeded);
        running.push(thread::spawn(move || {
            writer.run(client, &journal, &stop, ANSWER_MAX, &has_succeeded);
            writer
        }));
    }
    let mut others = Vec::new();
    for number in 0..CLIENTS + MISUSERS {
        let mut requests = Requests::new(random.fork());
        requests.messages.atoms.member = member;
        let (journal, stop) = (Arc::clone(journal), Arc::clone(&stop.0));
        others.push(thread::spawn(move || {
            if number < CLIENTS {
                send(&format!("client {number}"), address, requests, &journal, &stop);
            } else {
                let mut misuser = Misuser::new(format!("misuser {number}"), address, requests, journal);
                while !stop.load(Ordering::Relaxed) && misuser.step().is_some() {}
            }
        }));
    }
    let started = Instant::now();
    let mut data_bytes_max = 0;
    // A small request must still succeed in the second half of a life, however long that takes.
    while started.elapsed() < life || !has_succeeded.load(Ordering::Relaxed) {
        has_succeeded.fetch_and(started.elapsed() >= life / 2, Ordering::Relaxed);
        assert_eq!(server.exit_status(), None, "the server ended by itself");
        running = join_failed(running);
        others = join_failed(others);
        data_bytes_max = server.data_bytes().max(data_bytes_max);
        thread::sleep(LOOK_INTERVAL);
    }
    println!("lived {:?}, {} MiB", started.elapsed(), data_bytes_max >> 20);
    let is_graceful = random.u32(..6) == 0;
    drop(stop);
    if is_graceful {
        server.stop();
    } else {
        server.kill();
    }
    others.into_iter().for_each(|client| client.join().unwrap());
    running.into_iter().map(|writer| writer.join().unwrap()).collect()
}

/// Joins the clients that have already ended, and propagates their panics. Returns the others.
fn join_failed<T>(clients: Vec<JoinHandle<T>>) -> Vec<JoinHandle<T>> {
    let (ended, running): (Vec<_>, Vec<_>) = clients.into_iter().partition(JoinHandle::is_finished);
    for client in ended {
        client.join().map(|_| ()).expect("no client fails");
    }
    running
}

/// Sends random requests one after another, and reads the responses.
fn send(name: &str, address: SocketAddr, mut requests: Requests, journal: &Journal, stop: &AtomicBool) {
    let is_admin = requests.messages.atoms.random.bool();
    let mut client = Client::new(address);
    while !stop.load(Ordering::Relaxed) {
        let request = requests.next();
        let group = format!("{} {}", request.kind, request.path.split('?').next().unwrap_or_default());
        journal.sent(name, &format!("{} {} {:?}", request.method, request.path, request.headers), &request.body);
        if ENDLESS.contains(&request.path.as_str()) || !request.headers.is_empty() {
            let answer = glimpse(address, &request, None);
            journal.answered(
                name,
                &group,
                if answer.is_some() { "begun" } else { "failed" },
                &answer.unwrap_or_default(),
            );
            continue;
        }
        let answer = client.request(request.method, &request.path, &request.body);
        note(journal, name, &group, &answer);
        let Ok(answer) = answer else { continue };
        let text = answer.text();
        if is_admin && answer.status != 200 && (text.contains("auth") || text.contains("user name")) {
            log_in(&mut client);
        }
        if let Some(revision) = revision_in(&text) {
            requests.messages.atoms.revision = revision;
        }
    }
}

/// Returns the revision in the header of a response, without parsing the rest.
fn revision_in(text: &str) -> Option<i64> {
    let rest = text.split_once(r#""revision":""#)?.1;
    rest[..rest.find('"')?].parse().ok()
}
