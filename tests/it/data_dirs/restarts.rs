//! Tests of members that restart or join again with a separate log, and with flags that no longer fit.

use std::{fs, net::SocketAddr, path::PathBuf};

use serde_json::json;
use tempfile::TempDir;

use super::{key_count, put, text};
use crate::support::{ANSWER_MAX, Server, is_omitted, wait_until};

/// Two members, each with its own loopback address.
struct Pair {
    dir: TempDir,
    addresses: [SocketAddr; 2],
}

impl Pair {
    fn new() -> Pair {
        let address =
            || SocketAddr::from(([127, fastrand::u8(1..255), fastrand::u8(..), fastrand::u8(1..255)], 23_790));
        Pair { dir: tempfile::tempdir().unwrap(), addresses: [address(), address()] }
    }

    fn peer_url(&self, member: usize) -> String {
        format!("http://{}:23800", self.addresses[member].ip())
    }

    fn path(&self, member: usize, kind: &str) -> PathBuf {
        self.dir.path().join(format!("m{member}.{kind}"))
    }

    /// Starts a member. Each of `changes` replaces the flag with the same name.
    fn spawn(&self, member: usize, changes: &[&str]) -> Server {
        let usual = [
            format!("--name=m{member}"),
            format!("--wal-dir={}", text(&self.path(member, "wal"))),
            format!("--initial-cluster=m0={},m1={}", self.peer_url(0), self.peer_url(1)),
            format!("--initial-advertise-peer-urls={}", self.peer_url(member)),
            format!("--listen-peer-urls={}", self.peer_url(member)),
            "--wal-segment-bytes=262144".into(),
        ];
        let is_kept = |flag: &&str| changes.iter().all(|change| change.split('=').next() != flag.split('=').next());
        let flags: Vec<_> = usual.iter().map(String::as_str).filter(is_kept).chain(changes.iter().copied()).collect();
        Server::spawn_at(None, &self.path(member, "data"), self.addresses[member], &flags, &[])
    }

    /// Starts both members, and stores one key.
    fn start(&self) -> [Server; 2] {
        let servers = [self.spawn(0, &[]), self.spawn(1, &[])].map(ready);
        put(&servers[0], "key");
        assert_eq!(key_count(&servers[1]), 1);
        servers
    }
}

fn ready(mut server: Server) -> Server {
    wait_until("a ready member", ANSWER_MAX, || {
        assert!(server.is_alive(), "the member has ended");
        server.client().get("/readyz").ok().filter(|response| response.status == 200)
    });
    server
}

fn member_id(server: &Server) -> serde_json::Value {
    server.client().call("/v3/maintenance/status", &json!({}))["header"]["member_id"].clone()
}

#[test]
fn a_member_with_data_ignores_the_flags_of_the_first_start() {
    if is_omitted() {
        return;
    }
    let pair = Pair::new();
    let [_first, mut second] = pair.start();
    let id = member_id(&second);
    let without_it = format!("--initial-cluster=m0={}", pair.peer_url(0));
    let new_url = format!("--initial-advertise-peer-urls={},http://127.0.0.1:1", pair.peer_url(1));
    let other_cluster = ["--initial-cluster-token=other", "--initial-cluster-state=existing"];
    for changes in [&["--initial-cluster="][..], &[&without_it], &["--name=renamed"], &other_cluster, &[&new_url]] {
        second.kill();
        second = ready(pair.spawn(1, changes));
        assert_eq!((member_id(&second), key_count(&second)), (id.clone(), 1), "{changes:?}");
    }
}

#[test]
fn a_removed_member_joins_again_and_keeps_its_old_log() {
    if is_omitted() {
        return;
    }
    let pair = Pair::new();
    let [first, second] = pair.start();
    let id = member_id(&second);
    drop((first, second));
    drop(ready(pair.spawn(0, &["--force-new-cluster"])));
    let _first = ready(pair.spawn(0, &[]));

    let mut refused = pair.spawn(1, &["--rejoin", "--name=unlisted"]);
    wait_until("a refusal", ANSWER_MAX, || refused.exit_status().filter(|status| !status.success()));
    wait_until("the reason", ANSWER_MAX, || refused.output().find("cannot create or join a cluster"));
    assert!(pair.path(1, "data").join("member/snap/db").exists());

    let second = ready(pair.spawn(1, &["--rejoin"]));
    assert!(member_id(&second) != id && key_count(&second) == 1);
    let aside = format!("member.removed-{:x}", id.as_str().unwrap().parse::<u64>().unwrap());
    assert!(pair.path(1, "data").join(&aside).join("snap/db").exists());
    assert!(fs::read_dir(pair.path(1, "wal").join(&aside).join("wal")).unwrap().count() > 1);
}
