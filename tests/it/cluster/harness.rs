//! A cluster of real processes.

use std::{collections::BTreeMap, ffi::OsString, net::SocketAddr, path::PathBuf, sync::Arc, time::Duration};

use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::{net::TcpListener, runtime::Runtime};

use super::network::Network;
use crate::support::{Client, Server, base64, wait_until};

pub(super) const WAIT_MAX: Duration = Duration::from_secs(90);

pub(super) struct Cluster {
    /// The running members, by number.
    pub(super) members: BTreeMap<usize, Server>,
    /// Client address of each member. A restart does not change it.
    pub(super) addresses: Vec<SocketAddr>,
    /// URLs of the proxies.
    pub(super) peer_urls: Vec<String>,
    pub(super) network: Arc<Network>,
    /// Additional flags. `{}` stands for the number of the member.
    pub(super) flags: Vec<String>,
    pub(super) dir: TempDir,
    /// Number of members in `--initial-cluster`.
    pub(super) size: usize,
    /// Program for further starts, instead of the current build.
    pub(super) program: Option<OsString>,
    _proxies: Runtime,
}

/// Sends a request. Returns `None` unless it succeeds.
pub(super) fn try_call(client: &mut Client, path: &str, body: &Value) -> Option<Value> {
    client.post(path, body.to_string()).ok().filter(|response| response.status == 200).map(|response| response.json())
}

/// Returns a number of the API, which JSON has as a string or omits if it is 0.
pub(super) fn number(value: &Value) -> i64 {
    value.as_str().map_or(0, |text| text.parse().unwrap())
}

/// Decodes a key or a value.
pub(super) fn text(value: &Value) -> String {
    String::from_utf8(base64_simd::STANDARD.decode_to_vec(value.as_str().unwrap_or_default()).unwrap()).unwrap()
}

fn peer_address(client: SocketAddr) -> SocketAddr {
    SocketAddr::new(client.ip(), client.port() + 1)
}

impl Cluster {
    /// Prepares a cluster without starting it. Each member has its own loopback address, so that fixed ports are free.
    pub(super) fn new(size: usize, flags: &[&str]) -> Cluster {
        let address =
            |_| SocketAddr::from(([127, fastrand::u8(1..255), fastrand::u8(..), fastrand::u8(1..255)], 23_790));
        let (addresses, network): (Vec<_>, Arc<Network>) = ((0..size).map(address).collect(), Arc::default());
        let proxies = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let start_proxy = |member| {
            let listener = proxies.block_on(TcpListener::bind("127.0.0.1:0")).unwrap();
            let url = format!("http://localhost:{}", listener.local_addr().unwrap().port());
            proxies.spawn(Arc::clone(&network).forward(listener, member, peer_address(addresses[member])));
            url
        };
        let peer_urls = (0..size).map(start_proxy).collect();
        let (flags, dir) = (flags.iter().map(ToString::to_string).collect(), tempfile::tempdir().unwrap());
        Cluster {
            members: BTreeMap::new(),
            addresses,
            peer_urls,
            network,
            flags,
            dir,
            size,
            program: None,
            _proxies: proxies,
        }
    }

    pub(super) fn start(size: usize, flags: &[&str]) -> Cluster {
        let mut cluster = Cluster::new(size, flags);
        cluster.start_all();
        cluster
    }

    /// Starts the members that are not running, and waits until all are ready.
    pub(super) fn start_all(&mut self) {
        (0..self.size).for_each(|member| self.spawn(member));
        (0..self.size).for_each(|member| self.wait_for_probe(member, "/readyz"));
    }

    pub(super) fn wait_for_probe(&mut self, member: usize, path: &str) {
        wait_until(path, WAIT_MAX, || {
            assert!(self.members.get_mut(&member).unwrap().is_alive(), "member {member} has ended");
            self.client(member).get(path).ok().filter(|response| response.status == 200)
        });
    }

    pub(super) fn wait_for_output(&self, member: usize, text: &str) {
        wait_until(text, WAIT_MAX, || self.members[&member].output().contains(text).then_some(()));
    }

    pub(super) fn data_dir(&self, member: usize) -> PathBuf {
        self.dir.path().join(format!("m{member}"))
    }

    /// Returns the flags that determine the ids of a member and its cluster.
    pub(super) fn identity_flags(&self, member: usize) -> Vec<String> {
        let all: Vec<_> =
            self.peer_urls[..self.size].iter().enumerate().map(|(member, url)| format!("m{member}={url}")).collect();
        vec![
            format!("--name=m{member}"),
            format!("--initial-cluster={}", all.join(",")),
            format!("--initial-advertise-peer-urls={}", self.peer_urls[member]),
        ]
    }

    /// Starts a member unless it is running.
    pub(super) fn spawn(&mut self, member: usize) {
        if self.members.contains_key(&member) {
            return;
        }
        let (address, data_dir) = (self.addresses[member], self.data_dir(member));
        let (mut flags, (scheme, _)) = (self.identity_flags(member), self.peer_urls[member].split_once(':').unwrap());
        flags.extend([
            format!("--listen-peer-urls={scheme}://{}", peer_address(address)),
            "--wal-segment-bytes=262144".into(),
        ]);
        flags.extend(self.flags.iter().map(|flag| flag.replace("{}", &member.to_string())));
        let (library, delay) = (self.dir.path().join("slow_disk.so"), data_dir.with_extension("delay"));
        let held = self.held_truncation(member);
        let variables = [("LD_PRELOAD", &*library), ("SLOW_DISK", &*delay), ("HELD_TRUNCATION", &*held)];
        let server = Server::spawn_at(
            self.program.clone(),
            &data_dir,
            address,
            &flags.iter().map(String::as_str).collect::<Vec<_>>(),
            if library.exists() { &variables } else { &[] },
        );
        self.network.processes.lock().unwrap().insert(member, server.process_id());
        self.members.insert(member, server);
    }

    /// Builds the library that [`set_sync_delay`](Self::set_sync_delay) needs. Call this before the start.
    pub(super) fn allow_sync_delays(&self) {
        let mut compiler = std::process::Command::new("cc");
        compiler.args(["-shared", "-fPIC", concat!(env!("CARGO_MANIFEST_DIR"), "/tests/it/cluster/slow_disk.c"), "-o"]);
        assert!(compiler.arg(self.dir.path().join("slow_disk.so")).status().unwrap().success());
    }

    pub(super) fn set_sync_delay(&self, member: usize, millis: u64) {
        std::fs::File::create(self.data_dir(member).with_extension("delay")).unwrap().set_len(millis).unwrap();
    }

    /// Returns the path of the file that holds back truncations of the data file, see `slow_disk.c`.
    pub(super) fn held_truncation(&self, member: usize) -> PathBuf {
        self.data_dir(member).with_extension("held")
    }

    pub(super) fn kill(&mut self, member: usize) {
        self.members.remove(&member).unwrap().kill();
    }

    pub(super) fn stop(&mut self, member: usize) {
        let server = self.members.get_mut(&member).unwrap();
        server.terminate();
        assert!(wait_until("the end of the member", WAIT_MAX, || server.exit_status()).success());
        self.members.remove(&member);
    }

    /// Holds back all data from and to a member.
    pub(super) fn isolate(&self, member: usize) {
        let links = (0..self.addresses.len()).flat_map(|other| [(member, other), (other, member)]);
        self.network.cut.send_modify(|cut| cut.extend(links));
    }

    pub(super) fn reconnect(&self) {
        self.network.cut.send_modify(|cut| cut.clear());
    }

    /// Like [`reconnect`](Self::reconnect), but loses the data that was held back. The buffers of a connection can hold
    /// all entries that the leader has purged in the meantime.
    pub(super) fn reconnect_with_loss(&self) {
        self.network.resets.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
        self.reconnect();
    }

    pub(super) fn client(&self, member: usize) -> Client {
        Client::new(self.addresses[member])
    }

    /// Repeats a request until it succeeds. A busy test machine can cause an election at any time.
    pub(super) fn call(&self, member: usize, path: &str, body: &Value) -> Value {
        let mut client = self.client(member);
        wait_until(path, WAIT_MAX, || try_call(&mut client, path, body))
    }

    pub(super) fn put(&self, member: usize, key: &str, value: &str) -> i64 {
        number(
            &self.call(member, "/v3/kv/put", &json!({"key": base64(key), "value": base64(value)}))["header"]["revision"],
        )
    }

    pub(super) fn get(&self, member: usize, key: &str) -> String {
        text(&self.call(member, "/v3/kv/range", &json!({"key": base64(key)}))["kvs"][0]["value"])
    }

    pub(super) fn status(&self, member: usize) -> Value {
        self.call(member, "/v3/maintenance/status", &json!({}))
    }

    /// Waits until a member reports that it is the leader.
    pub(super) fn leader(&self) -> usize {
        let leads = |member: &usize| {
            let status = self.status(*member);
            status["leader"] == status["header"]["member_id"]
        };
        wait_until("a leader", WAIT_MAX, || self.members.keys().copied().find(leads))
    }

    /// Makes a member the leader.
    pub(super) fn elect(&self, member: usize) {
        let target = json!({"targetID": self.status(member)["header"]["member_id"]});
        wait_until("a transfer", WAIT_MAX, || {
            try_call(&mut self.client(self.leader()), "/v3/maintenance/transfer-leadership", &target)
        });
    }

    /// Checks that all running members have the same history of keys. Returns the revision that was compared.
    pub(super) fn assert_equal(&self) -> i64 {
        let hash = |member: &usize| {
            self.get(*member, "any key");
            let hash = self.call(*member, "/v3/maintenance/hashkv", &json!({}));
            ((number(&hash["hash_revision"]), number(&hash["compact_revision"])), hash["hash"].clone())
        };
        let hashes = wait_until("equal revisions", WAIT_MAX, || {
            Some(self.members.keys().map(hash).collect::<Vec<_>>())
                .filter(|all| all.iter().all(|one| one.0 == all[0].0))
        });
        assert!(hashes.iter().all(|hash| *hash == hashes[0]), "{hashes:?}");
        hashes[0].0.0
    }
}
