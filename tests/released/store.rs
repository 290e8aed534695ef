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
    support::{Client, Response, Server, base64, wait_until},
};

const WAIT_MAX: Duration = Duration::from_secs(90);
/// Value of the last put of the release. The recording script has the same constant.
const LAST_VALUE: &[u8] = b"the last acknowledged write";

pub(crate) fn opens_a_stopped_member(commit: &str) {
    Store::unpack(commit, "stopped").check();
}

pub(crate) fn recovers_a_killed_member(commit: &str) {
    let store = Store::unpack(commit, "killed");
    let data_file = fs::read(store.path("default/member/snap/db")).unwrap();
    assert!(memchr::memmem::find(&data_file, LAST_VALUE).is_none(), "the last write must be in the log only");
    store.check();
}

pub(crate) fn restores_a_snapshot(commit: &str) {
    let store = Store::unpack(commit, "snapshot");
    let restore = ["snapshot", "restore", "snapshot.db", "--data-dir=default"];
    let output = revgate().current_dir(&store.dir).args(restore).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    store.check();
}

pub(crate) fn opens_a_cluster(commit: &str) {
    let store = Store::unpack(commit, "cluster");
    // The data contains the peer addresses, which are random loopback addresses. Concurrent runs of this test take
    // turns: the next port on the first address is their lock.
    let flags = store.flags("m0");
    let first = flags.iter().find_map(|flag| flag.strip_prefix("--listen-peer-urls=http://")).unwrap();
    let mut lock_address: SocketAddr = first.parse().unwrap();
    lock_address.set_port(lock_address.port() + 1);
    let _lock = wait_until("the end of another run of this test", WAIT_MAX, || TcpListener::bind(lock_address).ok());
    store.check();
}

/// A copy of a recorded store.
pub(crate) struct Store {
    dir: TempDir,
    /// Flags of the members, and the responses of the release.
    expected: Value,
}

impl Store {
    pub(crate) fn unpack(commit: &str, name: &str) -> Store {
        let (dir, archive) = (tempfile::tempdir().unwrap(), releases().join(format!("{commit}/{name}.tar.gz")));
        assert!(Command::new("tar").arg("-xzf").arg(archive).current_dir(&dir).status().unwrap().success());
        let expected = serde_json::from_slice(&fs::read(dir.path().join("expected.json")).unwrap()).unwrap();
        Store { dir, expected }
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn flags(&self, member: &str) -> Vec<&str> {
        list(&self.expected["members"][member]).iter().map(|flag| flag.as_str().unwrap()).collect()
    }

    /// Compares all content, writes, restarts, and reads the old and the new content.
    fn check(&self) {
        let revision = self.expected["revision"].as_i64().unwrap();
        let mut members = self.start();
        for member in &mut members {
            list(&self.expected["calls"]).iter().for_each(|call| member.compare(call, true));
            member.compare_events(&self.expected["watch"]);
            member.compare_id();
        }
        let written = members[0].write();
        assert!(written > revision);
        members.iter().for_each(|member| member.server.terminate());
        members.into_iter().for_each(|member| assert!(member.server.wait().success()));

        for member in &mut self.start() {
            // The write has changed the current revision and the alarms. The last old hash covers the older revisions.
            let is_repeated = |call: &&Value| match call["path"].as_str().unwrap() {
                "/v3/maintenance/alarm" => false,
                "/v3/kv/range" | "/v3/maintenance/hashkv" if call["user"] == "root" => {
                    call["request"]["revision"] == revision
                }
                _ => true,
            };
            list(&self.expected["calls"]).iter().filter(is_repeated).for_each(|call| member.compare(call, false));
            let found = member.call("/v3/kv/range", &json!({"key": base64("new")}));
            assert_eq!(found["kvs"][0]["value"], base64("written by this version"));
            assert_eq!(found["kvs"][0]["mod_revision"], written.to_string());
            assert_eq!(member.call("/v3/maintenance/alarm", &json!({}))["alarms"], Value::Null);
        }
    }

    /// Starts all members, and waits until each has applied its log.
    fn start(&self) -> Vec<Member> {
        let spawn = |name: &String| {
            let server = Server::spawn_at(None, &self.path(name), own_address(), &self.flags(name), &[]);
            Member { name: name.clone(), client: server.client(), server, tokens: HashMap::new() }
        };
        let mut members: Vec<Member> = self.expected["members"].as_object().unwrap().keys().map(spawn).collect();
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
struct Member {
    name: String,
    server: Server,
    client: Client,
    /// Tokens by user.
    tokens: HashMap<String, String>,
}

impl Member {
    /// Repeats a request while the member is unavailable. A busy test machine can cause an election at any time.
    fn post(&mut self, path: &str, request: &Value) -> Response {
        let mut send = || Some(self.client.post(path, request.to_string()).unwrap());
        wait_until(path, WAIT_MAX, || send().filter(|response| !matches!(response.status, 503 | 504)))
    }

    fn log_in(&mut self, user: &str) {
        if !self.tokens.contains_key(user) {
            let request = json!({"name": user, "password": format!("password of {user}")});
            let response = self.post("/v3/auth/authenticate", &request);
            assert_eq!(response.status, 200, "{user}: {}", response.text());
            self.tokens.insert(user.to_owned(), response.json()["token"].as_str().unwrap().to_owned());
        }
        self.client.set_token(Some(self.tokens[user].clone()));
    }

    /// Sends a request as root, which must succeed.
    fn call(&mut self, path: &str, request: &Value) -> Value {
        self.log_in("root");
        let response = self.post(path, request);
        assert_eq!(response.status, 200, "{path} {request}: {}", response.text());
        response.json()
    }

    /// Repeats a recorded call, and compares the responses.
    fn compare(&mut self, call: &Value, with_revision: bool) {
        let (user, path, request) = (call["user"].as_str().unwrap(), call["path"].as_str().unwrap(), &call["request"]);
        self.log_in(user);
        let response = self.post(path, request);
        let context = format!("{user} on {}: {path} {request}", self.name);
        assert_eq!(call["status"], response.status, "{context}: {}", response.text());
        let [found, expected] = [response.json(), call["response"].clone()].map(|body| stable(body, with_revision));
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

    /// Ends the recorded alarm, and writes a key. Returns the revision of the write.
    fn write(&mut self) -> i64 {
        let alarm = &self.call("/v3/maintenance/alarm", &json!({}))["alarms"][0];
        let disarm = json!({"action": "DEACTIVATE", "memberID": alarm["memberID"], "alarm": alarm["alarm"]});
        self.call("/v3/maintenance/alarm", &disarm);
        let put = json!({"key": base64("new"), "value": base64("written by this version")});
        self.call("/v3/kv/put", &put)["header"]["revision"].as_str().unwrap().parse().unwrap()
    }
}

fn list(value: &Value) -> &[Value] {
    value.as_array().unwrap()
}

/// Removes the parts of a response that depend on the time, the member or the wording, and sorts unordered lists.
fn stable(mut response: Value, with_revision: bool) -> Value {
    let fields = response.as_object_mut().unwrap();
    fields.retain(|name, _| !matches!(name.as_str(), "TTL" | "message" | "error"));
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

/// Compares two responses field by field, so that a failure names the field.
fn assert_same_fields(found: &Value, expected: &Value, context: &str) {
    for name in [found, expected].into_iter().flat_map(|response| response.as_object().unwrap().keys()) {
        assert_eq!(found[name], expected[name], "{context}: {name}");
    }
}
