//! Opens the stores that releases have written, and compares their content with what the release reported.

use std::{
    collections::HashMap,
    fs,
    net::{SocketAddr, TcpListener},
    path::PathBuf,
    process::Command,
    time::Duration,
};

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::{
    command_line::revgate,
    lists::releases,
    network::own_address,
    support::{Client, Response, Server, base64, reserve_port, wait_until},
};

pub(crate) const WAIT_MAX: Duration = Duration::from_secs(90);
/// Time limit for the turn of a test. The suite `upgrade` keeps a cluster for its whole scenario.
const LOCK_WAIT_MAX: Duration = Duration::from_secs(600);
/// The level to which each store rises before its first write.
const FEATURE_LEVEL_MIN: u64 = 10;
/// Value of the last put of the release. The recording script has the same constant.
const LAST_VALUE: &[u8] = b"the last acknowledged write";

pub(crate) fn opens_a_stopped_member(commit: &str) {
    Store::unpack(commit, "stopped").check();
}

pub(crate) fn recovers_a_killed_member(commit: &str) {
    recover(&Store::unpack(commit, "killed"));
}

pub(crate) fn recovers_a_log_in_its_own_directory(commit: &str) {
    let store = Store::unpack(commit, "wal_dir");
    // A member also accepts a log without links, so only this refusal shows that it can read them.
    let output = Server::refused(&store.path("default"));
    assert!(output.contains("/nonexistent/log"), "{output}");
    recover(&store);
}

fn recover(store: &Store) {
    let data_file = fs::read(store.path("default/member/snap/db")).unwrap();
    assert!(memchr::memmem::find(&data_file, LAST_VALUE).is_none(), "the last write must be in the log only");
    store.check();
}

pub(crate) fn restores_a_snapshot(commit: &str) {
    let store = Store::unpack(commit, "snapshot");
    store.run(&["snapshot", "restore", "snapshot.db", "--keep-revision", "--data-dir=default"]);
    store.check();
}

pub(crate) fn opens_a_cluster(commit: &str) {
    let store = Store::unpack(commit, "cluster");
    let _addresses = store.reserve_peer_addresses();
    store.check();
}

/// Starts the member that lacks half of the writes, and only one of the two killed members that have them.
pub(crate) fn opens_a_cluster_without_one_member(commit: &str) {
    let store = Store::unpack(commit, "cluster");
    let _addresses = store.reserve_peer_addresses();
    let mut members = store.start_only(&["m1", "m2"]);
    members.iter_mut().for_each(|member| member.compare_all(&store.expected));
    let written = members[0].write();
    assert_eq!(members[0].call("/debug/cluster", &Value::Null)["upgrade"]["feature_level"], FEATURE_LEVEL_MIN);

    members.extend(store.start_only(&["m0"]));
    members.iter_mut().for_each(|member| member.compare_after_write(&store.expected, written));
}

/// A copy of a recorded store.
pub(crate) struct Store {
    dir: TempDir,
    /// Flags of the members, and the responses of the release.
    pub(crate) expected: Value,
}

impl Store {
    pub(crate) fn unpack(commit: &str, name: &str) -> Store {
        let (dir, archive) = (tempfile::tempdir().unwrap(), releases().join(format!("{commit}/{name}.tar.gz")));
        assert!(Command::new("tar").arg("-xzf").arg(archive).current_dir(&dir).status().unwrap().success());
        let text = fs::read_to_string(dir.path().join("expected.json")).unwrap();
        let expected = serde_json::from_str(&text.replace("{dir}", dir.path().to_str().unwrap())).unwrap();
        Store { dir, expected }
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn flags(&self, member: &str) -> Vec<&str> {
        texts(&self.expected["members"][member])
    }

    /// Reserves the peer addresses of a cluster. They are random loopback addresses, and the data contains them.
    fn reserve_peer_addresses(&self) -> impl Sized + use<> {
        let addresses = ["m0", "m1", "m2"].map(|member| -> SocketAddr {
            let flags = self.flags(member);
            flags.iter().find_map(|flag| flag.strip_prefix("--listen-peer-urls=http://")).unwrap().parse().unwrap()
        });
        // The tests of one cluster take turns: the next port on the first address is their lock.
        let lock_address = (addresses[0].ip(), addresses[0].port() + 1);
        let lock = wait_until("the end of another test of this cluster", LOCK_WAIT_MAX, || {
            TcpListener::bind(lock_address).ok()
        });
        // If another program listens on a peer address, this fails before a member dials it.
        (addresses.map(reserve_port), lock)
    }

    /// Runs a command in the directory of the store. The command must succeed. Returns its output.
    pub(crate) fn run(&self, arguments: &[&str]) -> String {
        let output = revgate().current_dir(&self.dir).args(arguments).output().unwrap();
        assert!(output.status.success(), "{arguments:?}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    /// Compares all content, writes, restarts, and reads the old and the new content.
    pub(crate) fn check(&self) {
        let revision = self.expected["revision"].as_i64().unwrap();
        let mut members = self.start();
        members.iter_mut().for_each(|member| member.compare_all(&self.expected));
        let written = members[0].write();
        assert!(written > revision);
        for put in self.expected["puts"].as_array().into_iter().flatten() {
            let response = members[0].send("/v3/kv/put", &put["request"]);
            assert_eq!(put["status"], response.status, "put of {}: {}", put["request"]["key"], response.text());
        }
        members.iter().for_each(|member| member.server.terminate());
        members.into_iter().for_each(|member| assert!(member.server.wait().success()));

        self.start().iter_mut().for_each(|member| member.compare_after_write(&self.expected, written));
    }

    /// Starts a member without peers, and waits until it responds.
    pub(crate) fn start_member(&self, name: &str, flags: &[&str]) -> Member {
        Member::new(name, Server::start_unready(&self.path(name), flags))
    }

    /// Starts all members, and waits until each has applied its log.
    fn start(&self) -> Vec<Member> {
        self.start_only(&Vec::from_iter(self.expected["members"].as_object().unwrap().keys().map(String::as_str)))
    }

    fn start_only(&self, names: &[&str]) -> Vec<Member> {
        let spawn = |name: &&str| {
            Member::new(name, Server::spawn_at(None, &self.path(name), own_address(), &self.flags(name), &[]))
        };
        let mut members: Vec<Member> = names.iter().map(spawn).collect();
        wait_until("ready members", WAIT_MAX, || {
            members.iter_mut().for_each(|member| assert!(member.server.is_alive(), "{} has ended", member.name));
            let is_ready = |member: &mut Member| {
                member.client.get("/readyz/linearizable_read").is_ok_and(|response| response.status == 200)
            };
            members.iter_mut().all(is_ready).then_some(())
        });
        members
    }
}

/// A running member of a recorded store.
pub(crate) struct Member {
    name: String,
    pub(crate) server: Server,
    client: Client,
    /// Tokens by user.
    tokens: HashMap<String, String>,
}

impl Member {
    fn new(name: &str, server: Server) -> Member {
        Member { name: name.to_owned(), client: server.client(), server, tokens: HashMap::new() }
    }

    /// Sends a POST, or a GET if the request is null. Repeats it while the member is unavailable, because a busy test
    /// machine can cause an election at any time.
    fn send(&mut self, path: &str, request: &Value) -> Response {
        let (method, body) = if request.is_null() { ("GET", String::new()) } else { ("POST", request.to_string()) };
        let mut send = || Some(self.client.request(method, path, body.as_bytes()).unwrap());
        wait_until(path, WAIT_MAX, || send().filter(|response| !matches!(response.status, 503 | 504)))
    }

    fn log_in(&mut self, user: &str) {
        if !self.tokens.contains_key(user) {
            let request = json!({"name": user, "password": format!("password of {user}")});
            let response = self.send("/v3/auth/authenticate", &request);
            assert_eq!(response.status, 200, "{user}: {}", response.text());
            self.tokens.insert(user.to_owned(), response.json()["token"].as_str().unwrap().to_owned());
        }
        self.client.set_token(Some(self.tokens[user].clone()));
    }

    /// Sends a request as root, which must succeed.
    pub(crate) fn call(&mut self, path: &str, request: &Value) -> Value {
        self.log_in("root");
        let response = self.send(path, request);
        assert_eq!(response.status, 200, "{path} {request}: {}", response.text());
        response.json()
    }

    /// Compares all content with that which the release has reported.
    fn compare_all(&mut self, expected: &Value) {
        list(&expected["calls"]).iter().for_each(|call| self.compare(call, true));
        self.compare_events(&expected["watch"]);
        self.compare_id();
    }

    /// Reads the old content, and the key that [`Member::write`] has written at the revision `written`.
    fn compare_after_write(&mut self, expected: &Value, written: i64) {
        // The write has changed the current revision and the alarms. The last old hash covers the older revisions.
        let is_repeated = |call: &&Value| match call["path"].as_str().unwrap() {
            "/v3/maintenance/alarm" => false,
            "/v3/kv/range" | "/v3/maintenance/hashkv" if call["user"] == "root" => {
                call["request"]["revision"] == expected["revision"]
            }
            _ => true,
        };
        list(&expected["calls"]).iter().filter(is_repeated).for_each(|call| self.compare(call, false));
        let found = self.call("/v3/kv/range", &json!({"key": base64("new")}));
        assert_eq!(found["kvs"][0]["value"], base64("written by this version"));
        assert_eq!(found["kvs"][0]["mod_revision"], written.to_string());
        assert_eq!(self.call("/v3/maintenance/alarm", &json!({}))["alarms"], Value::Null);
    }

    /// Repeats a recorded call, and compares the responses.
    pub(crate) fn compare(&mut self, call: &Value, with_revision: bool) {
        let (user, path, request) = (call["user"].as_str().unwrap(), call["path"].as_str().unwrap(), &call["request"]);
        self.log_in(user);
        let response = self.send(path, request);
        let context = format!("{user} on {}: {path} {request}", self.name);
        assert_eq!(call["status"], response.status, "{context}: {}", response.text());
        let [mut found, expected] =
            [response.json(), call["response"].clone()].map(|body| stable(path, body, with_revision));
        remove_gained_stamp(&mut found, &expected);
        assert_same_fields(&found, &expected, &context);
    }

    fn compare_events(&mut self, watch: &Value) {
        let mut client = self.server.client();
        client.set_token(Some(self.tokens["root"].clone()));
        let (mut lines, mut events) = (client.open_lines("/v3/watch", &watch["request"].to_string()), Vec::new());
        while events.len() < list(&watch["events"]).len() {
            events.extend(lines.next_json()["result"]["events"].as_array().cloned().unwrap_or_default());
        }
        assert_eq!(Value::from(events), watch["events"], "events on {}", self.name);
    }

    /// Checks that the member has the id that the member list has for its name.
    fn compare_id(&mut self) {
        let response = self.call("/v3/cluster/member/list", &json!({}));
        let listed = list(&response["members"]).iter().find(|member| member["name"] == self.name).unwrap();
        assert_eq!(listed["ID"], response["header"]["member_id"]);
    }

    /// Ends the recorded alarms, and writes a key. Returns the revision of the write.
    pub(crate) fn write(&mut self) -> i64 {
        for alarm in self.call("/v3/maintenance/alarm", &json!({}))["alarms"].as_array().into_iter().flatten() {
            let disarm = json!({"action": "DEACTIVATE", "memberID": alarm["memberID"], "alarm": alarm["alarm"]});
            self.call("/v3/maintenance/alarm", &disarm);
        }
        let put = json!({"key": base64("new"), "value": base64("written by this version")});
        self.call("/v3/kv/put", &put)["header"]["revision"].as_str().unwrap().parse().unwrap()
    }
}

pub(crate) fn texts(value: &Value) -> Vec<&str> {
    list(value).iter().map(|text| text.as_str().unwrap()).collect()
}

pub(crate) fn list(value: &Value) -> &[Value] {
    value.as_array().unwrap()
}

/// Removes the parts of a response that depend on the time, the member or the wording, and sorts unordered lists.
fn stable(path: &str, mut response: Value, with_revision: bool) -> Value {
    let fields = response.as_object_mut().unwrap();
    fields.retain(|name, _| !matches!(name.as_str(), "TTL" | "message" | "error"));
    fields.retain(|name, _| name != "revision" || with_revision);
    if path == "/migration" {
        fields.retain(|name, _| matches!(name.as_str(), "state" | "source_cluster_id" | "revision"));
    }
    for quota in fields.get_mut("quotas").and_then(Value::as_array_mut).into_iter().flatten() {
        quota["violations"].take();
        quota["used"]["history_bytes"].take();
    }
    if let Some(Value::Object(header)) = fields.get_mut("header") {
        header.retain(|name, _| name == "cluster_id" || (name == "revision" && with_revision));
    }
    for name in ["leases", "keys"] {
        if let Some(Value::Array(items)) = fields.get_mut(name) {
            items.sort_by_key(Value::to_string);
        }
    }
    response
}

/// Removes the time and the author of a version from before the compacted revision, for which 1.x shows neither.
fn remove_gained_stamp(found: &mut Value, recorded: &Value) {
    let is_compacted = |version: &&mut Value| version["revision"].as_i64() < recorded["compact_revision"].as_i64();
    let oldest = found.get_mut("history").and_then(Value::as_array_mut).and_then(|versions| versions.last_mut());
    if let Some(Value::Object(fields)) = oldest.filter(is_compacted) {
        fields.retain(|name, _| !matches!(name.as_str(), "time" | "user"));
    }
}

/// Compares two responses field by field, so that a failure names the field.
fn assert_same_fields(found: &Value, expected: &Value, context: &str) {
    for name in [found, expected].into_iter().flat_map(|response| response.as_object().unwrap().keys()) {
        assert_eq!(found[name], expected[name], "{context}: {name}");
    }
}
