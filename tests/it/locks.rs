//! Tests of locks and elections: the order of waiting clients, and the cleanup after a client disconnects.

use std::{
    io::{Read, Write},
    net::TcpStream,
    sync::mpsc::{self, Receiver},
    thread,
};

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::support::{ANSWER_MAX, Client, Server, base64, is_foreign, is_omitted, refusal, wait_until};

const LOCK: &str = "/v3/lock/lock";
const UNLOCK: &str = "/v3/lock/unlock";
const CAMPAIGN: &str = "/v3/election/campaign";
const OBSERVE: &str = "/v3/election/observe";

/// Returns the expected HTTP status, gRPC code and text of a client error. etcd does not report the code.
fn refused(status: u16, code: u64, text: &str) -> (u16, Value, Value) {
    let (status, code) = refusal(status, code);
    (status, json!(code), json!(text))
}

struct Member {
    server: Server,
    client: Client,
    _data: TempDir,
}

/// A call in progress on its own thread.
struct Pending(Receiver<(u16, Value)>);

impl Pending {
    fn answer(&self) -> (u16, Value) {
        self.0.recv_timeout(ANSWER_MAX).unwrap()
    }

    fn is_pending(&self) -> bool {
        self.0.try_recv().is_err()
    }
}

impl Member {
    fn start() -> Member {
        let data = tempfile::tempdir().unwrap();
        let server = Server::start(&data.path().join("data"));
        let client = server.client();
        Member { server, client, _data: data }
    }

    fn call(&mut self, path: &str, body: Value) -> Value {
        self.client.call(path, &body)
    }

    fn grant(&mut self, lease: i64) {
        self.call("/v3/lease/grant", json!({"ID": lease, "TTL": 600}));
    }

    fn error(&mut self, path: &str, body: Value) -> (u16, Value, Value) {
        let answer = self.client.post(path, body.to_string()).unwrap();
        let json = answer.json();
        (answer.status, json["code"].clone(), json["message"].clone())
    }

    /// Starts a call that has to wait for its response.
    fn begin(&self, path: &'static str, body: Value) -> Pending {
        let (sender, receiver) = mpsc::channel();
        let mut client = self.server.client();
        thread::spawn(move || {
            if let Ok(answer) = client.post(path, body.to_string()) {
                // Fails if the test no longer waits for the response.
                let _ = sender.send((answer.status, answer.json()));
            }
        });
        Pending(receiver)
    }

    fn keys(&mut self) -> Vec<String> {
        let answer =
            self.call("/v3/kv/range", json!({"key": base64("\0"), "range_end": base64("\0"), "keys_only": true}));
        let kvs = answer["kvs"].as_array().cloned().unwrap_or_default();
        kvs.iter().map(|kv| kv["key"].as_str().unwrap().to_owned()).collect()
    }

    /// Waits until the store holds exactly `count` keys.
    fn until_keys(&mut self, count: usize) {
        wait_until("the keys of the waiters", ANSWER_MAX, || (self.keys().len() == count).then_some(()));
    }
}

fn leader_key(name: &str, lease: i64, rev: &str) -> Value {
    json!({"name": base64(name), "key": base64(format!("{name}/{lease:x}")), "rev": rev, "lease": lease})
}

#[test]
fn the_second_locker_waits_for_the_first() {
    let mut member = Member::start();
    member.grant(17);
    member.grant(18);
    let first = member.call(LOCK, json!({"name": base64("w"), "lease": 17}));
    assert_eq!((&first["key"], &first["header"]["revision"]), (&json!(base64("w/11")), &json!("2")), "{first}");
    // A second call with the same lease returns the same lock.
    let again = member.call(LOCK, json!({"name": base64("w"), "lease": 17}));
    assert_eq!((&again["key"], &again["header"]["revision"]), (&json!(base64("w/11")), &json!("2")), "{again}");

    let second = member.begin(LOCK, json!({"name": base64("w"), "lease": 18}));
    member.until_keys(2);
    member.call("/v3/kv/put", json!({"key": base64("x")}));
    assert!(second.is_pending());
    let unlocked = member.call(UNLOCK, json!({"key": base64("w/11")}));
    assert_eq!(unlocked["header"]["revision"], "5");
    let (status, second) = second.answer();
    assert_eq!((status, &second["key"], &second["header"]["revision"]), (200, &json!(base64("w/12")), &json!("5")));

    // Revoking a lease releases its lock.
    let third = member.begin(LOCK, json!({"name": base64("w"), "lease": 17}));
    member.until_keys(3);
    assert!(third.is_pending());
    member.call("/v3/lease/revoke", json!({"ID": 18}));
    assert_eq!(third.answer().0, 200);
}

#[test]
fn each_unlock_gives_the_lock_to_the_next_client() {
    let mut member = Member::start();
    let leases = [21, 22, 23, 24];
    let mut waiting = Vec::new();
    for (count, lease) in leases.into_iter().enumerate() {
        member.grant(lease);
        waiting.push(member.begin(LOCK, json!({"name": base64("q"), "lease": lease})));
        member.until_keys(count + 1);
    }
    // The second client leaves the queue. This gives the lock to no other client.
    member.call(UNLOCK, json!({"key": base64("q/16")}));
    let left = waiting.remove(1);
    if !is_foreign() {
        // etcd responds only when this client would have got the lock.
        let (status, body) = left.answer();
        assert_eq!((status, &body["message"]), (400, &json!("mutex: session is expired")), "{body}");
    }
    let [first, third, fourth] = &waiting[..] else { panic!("three are left") };
    assert_eq!(first.answer().0, 200);
    assert!(third.is_pending() && fourth.is_pending());
    member.call(UNLOCK, json!({"key": base64("q/15")}));
    assert_eq!(third.answer().1["key"], base64("q/17"));
    assert!(fourth.is_pending());
    member.call(UNLOCK, json!({"key": base64("q/17")}));
    assert_eq!(fourth.answer().1["key"], base64("q/18"));
}

#[test]
fn a_lock_without_a_lease_gets_one_of_60_seconds() {
    let mut member = Member::start();
    let locked = member.call(LOCK, json!({"name": base64("l")}));
    let leases = member.call("/v3/lease/leases", json!({}));
    let lease: i64 = leases["leases"][0]["ID"].as_str().unwrap().parse().unwrap();
    assert_eq!(locked["key"], base64(format!("l/{lease:x}")));
    let life = member.call("/v3/lease/timetolive", json!({"ID": lease, "keys": true}));
    assert_eq!((&life["grantedTTL"], &life["keys"]), (&json!("60"), &json!([locked["key"]])), "{life}");
    // An empty name is valid.
    member.call(LOCK, json!({}));
    let unnamed = member.call("/v3/election/leader", json!({}));
    assert_eq!(unnamed["kv"]["version"], "1", "{unnamed}");
}

#[test]
fn refuses_invalid_requests() {
    let mut member = Member::start();
    member.grant(17);
    let no_key = refused(400, 3, "etcdserver: key is not provided");
    let no_lease = refused(404, 5, "etcdserver: requested lease not found");
    let no_leader_key = refused(400, 3, "\"leader\" field must be provided");
    assert_eq!(member.error(UNLOCK, json!({})), no_key);
    assert_eq!(member.error(LOCK, json!({"name": base64("m"), "lease": 99})), no_lease);
    assert_eq!(member.error(CAMPAIGN, json!({"name": base64("m"), "lease": -5})), no_lease);
    assert_eq!(member.error("/v3/election/proclaim", json!({"value": base64("v")})), no_leader_key);
    assert_eq!(member.error("/v3/election/resign", json!({})), no_leader_key);
    assert_eq!(member.error("/v3/election/resign", json!({"leader": {}})), no_key);
    assert_eq!(member.error("/v3/election/proclaim", json!({"leader": {}, "value": base64("v")})), no_key);
    let no_leader = refused(404, 5, "election: no leader");
    assert_eq!(member.error("/v3/election/leader", json!({"name": base64("none")})), no_leader);
    assert_eq!(member.keys(), Vec::<String>::new());
    // Unlocking a key that does not exist succeeds, and does not create it.
    member.call(UNLOCK, json!({"key": base64("nokey")}));
    assert_eq!(member.keys(), Vec::<String>::new());
    let leases = member.call("/v3/lease/leases", json!({}));
    if !is_foreign() {
        assert_eq!(leases["leases"], json!([{"ID": "17"}]), "what was granted for a refused request is taken back");
    }
}

#[test]
fn an_election_from_campaign_to_resignation() {
    let mut member = Member::start();
    member.grant(17);
    member.grant(18);
    // The observer starts before there is a leader. The head of its response arrives with the first leader.
    let (sender, receiver) = mpsc::channel();
    let observer = member.server.client();
    thread::spawn(move || {
        let lines = observer.open_lines(OBSERVE, &json!({"name": base64("c")}).to_string());
        sender.send(lines).ok();
    });
    let elected = member.call(CAMPAIGN, json!({"name": base64("c"), "lease": 17, "value": base64("v")}));
    assert_eq!(
        elected["leader"],
        json!({"name": base64("c"), "key": base64("c/11"), "rev": "2", "lease": "17"}),
        "{elected}"
    );
    assert_eq!(elected["header"]["revision"], "2");
    let mut seen = receiver.recv_timeout(ANSWER_MAX).unwrap();
    let told = |line: &Value| {
        let kv = &line["result"]["kv"];
        (kv["value"].as_str().unwrap().to_owned(), kv["mod_revision"].as_str().unwrap().to_owned())
    };
    assert_eq!(told(&seen.next_json()), (base64("v"), "2".into()));

    let second = member.begin(CAMPAIGN, json!({"name": base64("c"), "lease": 18, "value": base64("v18")}));
    member.until_keys(2);
    let leader = leader_key("c", 17, "2");
    let proclaimed = member.call("/v3/election/proclaim", json!({"leader": leader, "value": base64("v2")}));
    assert_eq!(proclaimed["header"]["revision"], "4");
    assert_eq!(told(&seen.next_json()), (base64("v2"), "4".into()));
    let asked = member.call("/v3/election/leader", json!({"name": base64("c")}));
    assert_eq!(
        asked["kv"],
        json!({"key": base64("c/11"), "create_revision": "2", "mod_revision": "4", "version": "2", "value": base64("v2"), "lease": "17"})
    );
    // If the leader campaigns again with a new value, this works like a proclamation. The response header contains the
    // revision before the change.
    let again = member.call(CAMPAIGN, json!({"name": base64("c"), "lease": 17, "value": base64("v3")}));
    assert_eq!((&again["header"]["revision"], &again["leader"]["rev"]), (&json!("4"), &json!("2")), "{again}");
    assert_eq!(told(&seen.next_json()), (base64("v3"), "5".into()));

    let stale = leader_key("c", 17, "1");
    assert_eq!(
        member.error("/v3/election/proclaim", json!({"leader": stale, "value": base64("no")})),
        refused(400, 9, "election: not leader")
    );
    let unchanged = member.call("/v3/election/resign", json!({"leader": stale}));
    assert_eq!(unchanged["header"]["revision"], "5");
    assert!(second.is_pending());

    member.call("/v3/election/resign", json!({"leader": leader}));
    let (status, second) = second.answer();
    assert_eq!((status, &second["leader"]["rev"]), (200, &json!("3")), "{second}");
    assert_eq!(second["header"]["revision"], "3", "the candidacy's, not the election's");
    let line = seen.next_json();
    assert_eq!(told(&line), (base64("v18"), "3".into()));
    assert_eq!(line["result"]["header"]["revision"], "6", "{line}");
    // Resigning twice is not an error.
    member.call("/v3/election/resign", json!({"leader": leader}));
}

#[test]
fn a_disconnected_waiter_leaves_no_key() {
    let mut member = Member::start();
    member.grant(17);
    member.grant(18);
    member.call(LOCK, json!({"name": base64("w"), "lease": 17}));
    for (path, lease) in [(LOCK, 18), (CAMPAIGN, 18), (LOCK, 0), (CAMPAIGN, 0)] {
        let body = json!({"name": base64("w"), "lease": lease}).to_string();
        let mut stream = TcpStream::connect(member.server.address()).unwrap();
        let head = format!("POST {path} HTTP/1.1\r\nHost: x\r\nContent-Length: {}\r\n\r\n{body}", body.len());
        stream.write_all(head.as_bytes()).unwrap();
        member.until_keys(2);
        drop(stream);
        member.until_keys(1);
    }
    // A client also leaves the queue when its deadline expires.
    let body = json!({"name": base64("w"), "lease": 18}).to_string();
    let mut stream = TcpStream::connect(member.server.address()).unwrap();
    stream.set_read_timeout(Some(ANSWER_MAX)).unwrap();
    let length = body.len();
    let head =
        format!("POST {LOCK} HTTP/1.1\r\nHost: x\r\nGrpc-Timeout: 50m\r\nContent-Length: {length}\r\n\r\n{body}");
    stream.write_all(head.as_bytes()).unwrap();
    let mut start = [0; 12];
    stream.read_exact(&mut start).unwrap();
    assert_eq!(&start, b"HTTP/1.1 504");
    member.until_keys(1);
    if !is_foreign() {
        let leases = member.call("/v3/lease/leases", json!({}));
        assert_eq!(leases["leases"].as_array().map(Vec::len), Some(2), "{leases}");
    }
}

#[test]
fn a_waiting_client_gets_an_error_when_its_lease_ends() {
    if is_omitted() {
        // etcd responds only when the client would have got the lock, and elects a candidate whose key is gone.
        return;
    }
    let mut member = Member::start();
    member.grant(17);
    for (path, message) in [(LOCK, "mutex: session is expired"), (CAMPAIGN, "election: session is expired")] {
        member.call(LOCK, json!({"name": base64("w"), "lease": 17}));
        member.grant(18);
        let waiter = member.begin(path, json!({"name": base64("w"), "lease": 18}));
        member.until_keys(2);
        member.call("/v3/lease/revoke", json!({"ID": 18}));
        let (status, body) = waiter.answer();
        assert_eq!((status, &body["code"], &body["message"]), (400, &json!(9), &json!(message)));
    }
}

#[test]
fn waiting_clients_do_not_delay_shutdown() {
    if is_omitted() {
        return;
    }
    let data = tempfile::tempdir().unwrap();
    let path = data.path().join("data");
    let server = Server::start_with(&path, &["--drain-timeout", "1h"]);
    let mut member = Member { client: server.client(), server, _data: data };
    member.grant(17);
    member.grant(18);
    member.call(LOCK, json!({"name": base64("w"), "lease": 17}));
    let waiter = member.begin(LOCK, json!({"name": base64("w"), "lease": 18}));
    let mut seen = member.server.client().open_lines(OBSERVE, &json!({"name": base64("w")}).to_string());
    seen.next_json();
    member.until_keys(2);
    member.server.terminate();
    let (status, body) = waiter.answer();
    assert_eq!((status, &body["message"]), (503, &json!("etcdserver: server stopped")), "{body}");
    assert_eq!(seen.next_json()["error"]["message"], "etcdserver: server stopped");
    assert_eq!(seen.next_line().unwrap(), None);
    assert!(member.server.wait().success());
    let server = Server::start(&path);
    let kept = server.client().call("/v3/kv/range", &json!({"key": base64("w/"), "range_end": base64("w0")}));
    assert_eq!(kept["count"], "1", "the waiter's key is gone, the lock is kept: {kept}");
}

#[test]
fn an_observation_over_a_socket() {
    use tokio_tungstenite::tungstenite::{self, Message};
    if is_omitted() {
        // etcd processes the first request of a WebSocket only after the last one has arrived.
        return;
    }
    let mut member = Member::start();
    member.grant(17);
    let stream = TcpStream::connect(member.server.address()).unwrap();
    stream.set_read_timeout(Some(ANSWER_MAX)).unwrap();
    let url = format!("ws://{}{OBSERVE}", member.server.address());
    let (mut socket, _) = tungstenite::client(url, stream).unwrap();
    socket.send(Message::text(json!({"name": base64("c")}).to_string())).unwrap();
    let mut rev = String::new();
    for value in ["v", "v2"] {
        let elected = member.call(CAMPAIGN, json!({"name": base64("c"), "lease": 17, "value": base64(value)}));
        rev = elected["leader"]["rev"].as_str().unwrap().to_owned();
        let Message::Text(text) = socket.read().unwrap() else { panic!("not a text frame") };
        let told: Value = serde_json::from_str(text.as_str()).unwrap();
        assert_eq!(told["result"]["kv"]["value"], base64(value), "{told}");
    }
    member.call("/v3/election/resign", json!({"leader": leader_key("c", 17, &rev)}));
    socket.close(None).unwrap();
}

#[test]
fn a_lock_with_a_ttl_is_released_only_for_its_holder_or_by_force() {
    if is_omitted() {
        return;
    }
    let mut member = Member::start();
    member.grant(7);
    member.call(LOCK, json!({"name": base64("v3"), "lease": 7}));
    let mut send = |method, path: &str, body: &str| member.client.request(method, path, body.as_bytes()).unwrap();
    for (name, holder) in [("job", "ben"), ("unnamed", "")] {
        assert_eq!(send("PUT", &format!("/lock/{name}?ttl=600"), holder).status, 200);
    }
    for (path, body) in [
        ("/lock/job", ""),
        ("/lock?name=job", ""),
        ("/lock/job?force=false", ""),
        ("/lock/unnamed", ""),
        ("/lock/unnamed", "\n"),
        ("/lock/v3", ""),
    ] {
        let refusal = send("DELETE", path, body);
        assert_eq!((refusal.status, &refusal.json()["code"]), (428, &json!("holder_required")), "{path}");
    }
    assert_eq!(send("DELETE", "/lock/job?force", "anna").status, 412);
    assert_eq!(send("PUT", "/lock/state", "killed run").status, 200);
    for (path, body) in [("/lock/job", "ben"), ("/lock/unnamed?force", ""), ("/lock/v3?force", ""), ("/lock/state", "")]
    {
        assert_eq!(send("DELETE", path, body).json()["released"], true, "{path}");
    }
    assert_eq!(send("DELETE", "/lock/job", "").json()["released"], false);
}
