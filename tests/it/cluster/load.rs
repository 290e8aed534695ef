//! Clients that use all members of a cluster, and record what they see.

use std::{
    collections::BTreeMap,
    io,
    net::SocketAddr,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering::SeqCst},
    },
    thread::{self, JoinHandle},
    time::Duration,
};

use serde_json::json;

use super::{
    harness::{Cluster, WAIT_MAX, number, text},
    history::{History, Operation, Outcome},
};
use crate::support::{Client, base64, wait_until};

const KEYS: usize = 10;
const CLIENTS_PER_MEMBER: usize = 3;
/// Pause of a client after an error.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

#[derive(Default)]
struct Shared {
    history: Mutex<History>,
    /// Number of error responses, by their body.
    errors: Mutex<BTreeMap<String, usize>>,
    clock: AtomicU64,
    successes: AtomicU64,
    is_stopped: AtomicBool,
    /// Last revision that the watch of each member has received.
    watched: [AtomicI64; 5],
}

pub(super) struct Load {
    shared: Arc<Shared>,
    clients: Vec<JoinHandle<()>>,
    watches: Vec<JoinHandle<()>>,
}

impl Load {
    pub(super) fn start(cluster: &Cluster) -> Load {
        let shared = Arc::new(Shared::default());
        let mut seeds = fastrand::Rng::with_seed(crate::support::seed());
        let mut spawn = |run: fn(&Shared, usize, SocketAddr), member: usize| {
            let (shared, address) = (Arc::clone(&shared), cluster.addresses[member]);
            let seed = seeds.u64(..);
            thread::spawn(move || {
                fastrand::seed(seed);
                run(&shared, member, address);
            })
        };
        let members = 0..cluster.addresses.len();
        let clients = members
            .clone()
            .flat_map(|member| [member; CLIENTS_PER_MEMBER])
            .map(|member| spawn(use_keys, member))
            .collect();
        let watches = members.map(|member| spawn(watch, member)).collect();
        Load { shared, clients, watches }
    }

    /// Waits until `count` more operations have succeeded.
    pub(super) fn wait_for(&self, count: u64) {
        let wanted = self.shared.successes.load(SeqCst) + count;
        wait_until("successful operations", WAIT_MAX, || (self.shared.successes.load(SeqCst) >= wanted).then_some(()));
    }

    /// Returns the last revision that all watches have received.
    pub(super) fn watched(&self) -> i64 {
        assert!(!self.watches.iter().any(JoinHandle::is_finished), "a watch has failed");
        self.shared.watched[..self.watches.len()].iter().map(|revision| revision.load(SeqCst)).min().unwrap()
    }

    /// Stops the clients, and checks their history and the members. Returns the history and the error responses.
    pub(super) fn finish(mut self, cluster: &Cluster) -> (History, BTreeMap<String, usize>) {
        self.shared.is_stopped.store(true, SeqCst);
        self.clients.drain(..).for_each(|client| client.join().unwrap());
        let revision = cluster.assert_equal();
        wait_until("complete watches", WAIT_MAX, || (self.watched() >= revision).then_some(()));
        let history = std::mem::take(&mut *self.shared.history.lock().unwrap());
        history.check();
        (history, self.shared.errors.lock().unwrap().clone())
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.shared.is_stopped.store(true, SeqCst);
        self.shared.watched.iter().for_each(|revision| revision.store(i64::MAX, SeqCst));
    }
}

fn use_keys(shared: &Shared, _: usize, address: SocketAddr) {
    let (mut client, mut last_read) = (Client::new(address), None);
    while !shared.is_stopped.load(SeqCst) {
        let began = shared.clock.fetch_add(1, SeqCst);
        // A read is followed by a write with the value as its condition.
        let (key, expected) =
            last_read.take().unwrap_or_else(|| (format!("k{}", fastrand::usize(..KEYS)), None::<String>));
        let (is_read, mut value) = (expected.is_none() && fastrand::bool(), format!("v{began}"));
        let compare: Vec<_> =
            expected.iter().map(|old| json!({"key": base64(&key), "target": "VALUE", "value": base64(old)})).collect();
        let txn =
            json!({"compare": compare, "success": [{"request_put": {"key": base64(&key), "value": base64(&value)}}]});
        let (path, body) = if is_read { ("/v3/kv/range", json!({"key": base64(&key)})) } else { ("/v3/kv/txn", txn) };
        let result = client.post(path, body.to_string());
        let ended = shared.clock.fetch_add(1, SeqCst);
        let (outcome, revision) = match result {
            Ok(response) if response.status == 200 => {
                let body = response.json();
                shared.successes.fetch_add(1, SeqCst);
                let mut outcome = if body["succeeded"] == true { Outcome::Written } else { Outcome::Conflict };
                if is_read {
                    (outcome, value) = (Outcome::Read, text(&body["kvs"][0]["value"]));
                    last_read = (!value.is_empty()).then(|| (key.clone(), Some(value.clone())));
                }
                (outcome, number(&body["header"]["revision"]))
            }
            failed => {
                failed
                    .iter()
                    .for_each(|response| *shared.errors.lock().unwrap().entry(response.text()).or_default() += 1);
                thread::sleep(RETRY_PAUSE);
                if is_read {
                    continue;
                }
                (Outcome::Unknown, 0)
            }
        };
        shared.history.lock().unwrap().operations.push(Operation {
            began,
            ended,
            key,
            value,
            expected,
            outcome,
            revision,
        });
    }
}

/// Watches all keys on one member, and resumes after each restart.
fn watch(shared: &Shared, member: usize, address: SocketAddr) {
    let (watched, mut next) = (&shared.watched[member], 2);
    let mut follow = || -> io::Result<()> {
        let create = json!({"create_request": {"key": base64("k"), "range_end": base64("l"), "start_revision": next}});
        let mut lines = Client::new(address).try_open_lines("/v3/watch", &create.to_string())?;
        while let Some(line) = lines.next_line()? {
            let message: serde_json::Value = serde_json::from_str(&line)?;
            assert!(message["result"]["compact_revision"].is_null(), "{message}");
            for event in message["result"]["events"].as_array().into_iter().flatten() {
                assert_eq!(number(&event["kv"]["mod_revision"]), next, "the watch of member {member} is out of order");
                shared.history.lock().unwrap().observe(next, (text(&event["kv"]["key"]), text(&event["kv"]["value"])));
                watched.fetch_max(next, SeqCst);
                next += 1;
            }
        }
        Ok(())
    };
    while watched.load(SeqCst) != i64::MAX {
        // The connection fails whenever the member is killed.
        drop(follow());
        thread::sleep(RETRY_PAUSE);
    }
}
