//! Writes happen once although responses get lost, and still work where the server takes no idempotency key.

use std::{
    collections::HashSet,
    ffi::OsStr,
    io::{Seek as _, Write as _},
    os::unix::ffi::OsStrExt as _,
    sync::atomic::{AtomicUsize, Ordering::SeqCst},
};

use serde_json::json;

use super::{
    exec::server,
    gateway::{
        Action::{self, Block, Lose, Pass},
        Gateway, Request,
        Response::{Closed, Silence, Status},
    },
    revgate, run, text,
};
use crate::support::{ANSWER_MAX, Server, base64, is_omitted, reserve_port, wait_until};

const ADD: &str = r#"{"do":[{"add":"n","value":1}]}"#;
const BUSY: Action = Block(Status(503, r#"{"code":"unavailable","detail":"The table is full."}"#));
pub(super) const HOLD: Action =
    Block(Status(400, r#"{"code":"idempotency_unsupported","detail":"Finish the upgrade."}"#));
const RELEASE_1_2: Action =
    Block(Status(400, r#"{"code":"bad_request","detail":"A write does not support the header idempotency-key: no."}"#));

/// Runs a command with a text as its input. Returns its exit code, and its output followed by its errors.
pub(super) fn call(server: &Server, url: &str, line: &str, input: &str) -> (i32, String) {
    let mut file = tempfile::tempfile().unwrap();
    file.write_all(input.as_bytes()).and_then(|()| file.rewind()).unwrap();
    let output = revgate(server, &Vec::from_iter(line.split(' '))).env("REVGATE_ENDPOINT", url).stdin(file).output();
    let output = output.unwrap();
    (output.status.code().unwrap(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

pub(super) fn direct(server: &Server, line: &str, input: &str) -> (i32, String) {
    call(server, &format!("http://{}", server.address()), line, input)
}

fn success(output: &str) -> (i32, String) {
    (0, format!("{output}\n"))
}

fn revision(server: &Server) -> String {
    server.client().call("/v3/kv/txn", &json!({}))["header"]["revision"].as_str().unwrap().into()
}

/// Starts a proxy that applies `actions` to the attempts of each key, and `later` to all further ones.
fn disturbing(server: &Server, actions: &[Action], later: Action) -> Gateway {
    let actions = actions.to_vec();
    Gateway::start(server, move |request| match request.key {
        Some(_) => actions.get(request.repetition).copied().unwrap_or(later),
        None => Pass,
    })
}

/// Returns true if a write has no key. `import` first tries a put whose condition, with `LESS`, never holds.
fn has_fallen_back(requests: &[Request]) -> bool {
    let is_write = |text: &str| (text.contains("put\"") || text.contains("delete")) && !text.contains("LESS");
    requests.iter().any(|request| request.key.is_none() && is_write(&format!("{} {}", request.line, request.body)))
}

/// Runs each kind of write on an empty store. Each output shows that no earlier write has happened twice.
fn check_writes(server: &Server, url: &str) {
    let check = |line, input, code, expected: &str| {
        let (actual, output) = call(server, url, line, input);
        assert!(actual == code && output.contains(expected), "{line}: {actual} {output}");
    };
    check("put a 1 --new --json", "", 0, "{\"revision\":2}\n");
    check("put a 2 --new", "", 1, "error: a already exists, at revision 2. To overwrite it, leave out --new\n");
    check("put a 2 --if-revision 2 --json", "", 0, "{\"revision\":3}\n");
    check("put a 2 --if-revision 2", "", 1, "error: a is at revision 3, not 2. To see the current entry, run: ");
    check("put b 2 --if-revision 2", "", 1, "error: b does not exist any more.");
    check("put b 2 --lease 7", "", 2, "requested lease not found");
    check("put f/b 1 --ttl 1h --json", "", 0, "\"revision\":4,\"ttl\":3600}\n");
    let txn = r#"{"if":[{"key":"f/c","exists":false}],"do":[{"put":"f/c","value":"1"},{"get":"x"}]}"#;
    check("txn", txn, 0, "{\"revision\":5,\"results\":[{},null]}\n");
    check("txn", txn, 1, "error: nothing was written, because a condition does not hold: f/c is at revision 5\n");
    check("del -r a a f/ --json", "", 0, "{\"deleted\":3,\"revision\":7}\n");
    check("import g/ - --yes --json", r#"{"a":"1","b":"2"}"#, 0, r#""revision":8,"written":2,"failed":0}"#);
    check("revert f/ --revision 5 --yes --drop-ended-leases", "", 0, "Wrote 2 changes");
    assert_eq!(revision(server), "9");
}

#[test]
fn a_write_is_one_request_with_a_new_key() {
    if is_omitted() {
        return;
    }
    let (_dir, server) = server();
    let (gateway, mut keys) = (disturbing(&server, &[], Pass), HashSet::new());
    for line in ["put a 1", "put a 1", "put a 1 --ttl 1h", "put a 1 --new", "del a", "txn"] {
        assert_ne!(call(&server, &gateway.url, line, ADD).0, 2, "{line}");
        let [request] = &gateway.take_requests()[..] else { panic!("{line} has not sent one request") };
        assert_eq!(request.line, "POST /kv?idempotency_ttl=10m");
        assert!(keys.insert(request.key.clone().unwrap()));
    }
}

#[test]
fn each_write_happens_once_and_returns_its_own_result() {
    if is_omitted() {
        return;
    }
    let timeout = Status(504, r#"{"code":"timeout","detail":"etcdserver: request timed out"}"#);
    for actions in [[Lose(Closed), Lose(Status(502, ""))], [BUSY, Lose(timeout)], [Lose(Status(503, "")), HOLD]] {
        let (_dir, server) = server();
        let gateway = disturbing(&server, &actions, Pass);
        check_writes(&server, &gateway.url);
        assert!(!has_fallen_back(&gateway.take_requests()));
    }
}

#[test]
fn a_silent_member_does_not_use_up_the_timeout() {
    if is_omitted() {
        return;
    }
    let (_dir, server) = server();
    let silent = disturbing(&server, &[], Lose(Silence));
    let endpoints = format!("{},http://{}", silent.url, server.address());
    assert_eq!(call(&server, &endpoints, "txn --command-timeout 20s", ADD).0, 0);
    let balancer = disturbing(&server, &[Lose(Silence)], Pass);
    assert_eq!(call(&server, &balancer.url, "txn --command-timeout 20s", ADD).0, 0);
    assert_eq!(text(&server, "get n"), "2");
}

#[test]
fn an_unknown_outcome_names_the_key_that_gives_the_result() {
    if is_omitted() {
        return;
    }
    let (_dir, server) = server();
    let forbidden = Block(Status(403, r#"{"code":"forbidden","detail":"etcdserver: permission denied"}"#));
    for later in [Lose(Status(502, "")), Block(Status(404, "")), Block(Silence), forbidden, BUSY, HOLD, RELEASE_1_2] {
        text(&server, "put a 1");
        text(&server, "put b 1");
        let gateway = disturbing(&server, &[Lose(Closed)], later);
        let (code, error) = call(&server, &gateway.url, "del a b --command-timeout 1s", "");
        let requests = gateway.take_requests();
        let option = format!("--idempotency-key {}", requests[0].key.as_ref().unwrap());
        assert!(code == 2 && error.contains(" is unknown: ") && error.contains(&option), "{later:?}: {error}");
        assert!(!has_fallen_back(&requests), "{later:?}");
        for _ in 0..2 {
            assert_eq!(direct(&server, &format!("del a b {option}"), ""), success("2"), "{later:?}");
        }
    }
}

#[test]
fn a_write_with_an_unknown_outcome_stops_the_import() {
    if is_omitted() {
        return;
    }
    let (_dir, server) = server();
    for name in ["a/", "b/ --steps"] {
        let gateway = disturbing(&server, &[Lose(Closed)], Block(Status(413, "too large")));
        let line = format!("import {name} - --yes --command-timeout 3s");
        let (code, error) = call(&server, &gateway.url, &line, r#"{"b":"1","c":"2"}"#);
        assert!(code == 2 && error.contains(" is unknown: ") && error.contains("run the command again"), "{error}");
        assert!(!error.contains("--idempotency-key") && !error.contains("failed to create"), "{error}");
        assert!(!error.contains("nothing was written") && !has_fallen_back(&gateway.take_requests()), "{error}");
    }
}

#[test]
fn refusals_alone_leave_no_doubt() {
    let (_dir, server) = server();
    let gateway = disturbing(&server, &[], BUSY);
    let (code, error) = call(&server, &gateway.url, "put a 1 --command-timeout 3s", "");
    assert!(code == 2 && error.contains("The table is full."), "{error}");
    let requests = gateway.take_requests();
    assert!(requests.len() > 1 && requests.iter().all(|request| request.key == requests[0].key));
    let closed = reserve_port("127.0.0.1:0".parse().unwrap());
    let url = format!("http://{}", closed.local_addr().unwrap());
    let (code, error) = call(&server, &url, "put a 1 --command-timeout 1h", "");
    assert!(code == 2 && error.contains("cannot be reached") && !error.contains("unknown"), "{error}");
}

#[test]
fn a_key_of_the_caller_belongs_to_one_request() {
    if is_omitted() {
        return;
    }
    let (_dir, server) = server();
    let longest = "k".repeat(255);
    for line in ["put a 1 --new --ttl 1h --json --idempotency-key p", "txn --idempotency-key t"] {
        let first = direct(&server, line, ADD);
        assert_eq!((first.0, &first), (0, &direct(&server, line, ADD)));
    }
    let (code, error) = direct(&server, "put a 2 --idempotency-key p", "");
    assert!(code == 2 && error.contains("status 422"), "{error}");
    for _ in 0..2 {
        assert_eq!(direct(&server, &format!("del a a n --idempotency-key {longest}"), ""), success("2"));
    }
    for key in ["", &format!("{longest}k"), "a\nb", "a\u{a0}"] {
        let (code, error) = direct(&server, &format!("put a 1 --idempotency-key={key}"), "");
        assert!(code == 2 && error.contains("use 1 to 255 bytes"), "{error}");
    }
    assert_eq!(revision(&server), "5");
}

#[test]
fn a_key_of_the_caller_is_never_dropped() {
    let (_dir, server) = server();
    for action in [HOLD, RELEASE_1_2, Block(Status(404, "404 page not found"))] {
        let gateway = disturbing(&server, &[], action);
        for line in ["put a 1", "del a", "txn"] {
            let (code, error) = call(&server, &gateway.url, &format!("{line} --idempotency-key k"), ADD);
            assert!(code == 2 && error.contains("--idempotency-key needs /kv of revgate 2.0"), "{line}: {error}");
            assert!(gateway.take_requests().iter().all(|request| request.key.is_some()), "{line}");
        }
    }
}

#[test]
fn writes_work_behind_a_proxy_that_passes_only_v3() {
    let responses = [Status(404, ""), Status(302, ""), Status(502, ""), Status(200, "<html>"), Status(200, "{}")];
    for response in responses.into_iter().chain([Closed]) {
        let (_dir, server) = server();
        let gateway = Gateway::start(&server, move |request| if request.is_for_kv() { Block(response) } else { Pass });
        check_writes(&server, &gateway.url);
    }
}

#[test]
#[ignore = "takes several seconds: .ci/run long_tests"]
fn a_write_works_behind_a_proxy_that_ignores_requests_for_kv() {
    let (_dir, server) = server();
    let gateway = Gateway::start(&server, |request| if request.is_for_kv() { Block(Silence) } else { Pass });
    assert_eq!(call(&server, &gateway.url, "put a 1 --json --command-timeout 15s", ""), success(r#"{"revision":2}"#));
}

#[test]
fn an_outage_is_not_taken_for_a_proxy_that_passes_only_v3() {
    if is_omitted() {
        return;
    }
    let (_dir, server) = server();
    // The probe begins after 2 attempts, and its steps have 4 requests each. No later attempt ends the write.
    for outage in [3, 7, 11, 15] {
        let count = AtomicUsize::new(0);
        let gateway = Gateway::start(&server, move |request| match count.fetch_add(1, SeqCst) {
            number if number < outage || request.key.is_some() => Lose(Status(502, "")),
            _ => Pass,
        });
        let (code, error) = call(&server, &gateway.url, "put a 1 --command-timeout 2s", "");
        assert!(code == 2 && error.contains(" is unknown: "), "{outage}: {error}");
        assert!(!has_fallen_back(&gateway.take_requests()), "{outage}");
    }
}

#[test]
fn writes_work_where_the_member_refuses_the_key() {
    if is_omitted() {
        return;
    }
    for action in [HOLD, RELEASE_1_2] {
        let (_dir, server) = server();
        let gateway = disturbing(&server, &[], action);
        check_writes(&server, &gateway.url);
        gateway.take_requests();
        assert_eq!(call(&server, &gateway.url, "txn", ADD).0, 0);
        assert_eq!(call(&server, &gateway.url, "del n g/a g/b", ""), success("3"));
        let keys = HashSet::<String>::from_iter(gateway.take_requests().into_iter().filter_map(|request| request.key));
        assert_eq!(keys.len(), 2, "each command asks once");
    }
    let dir = tempfile::tempdir().unwrap();
    let server = Server::start_with(dir.path(), &["--plain-http=false"]);
    check_writes(&server, &format!("http://{}", server.address()));
}

#[test]
fn a_write_without_a_key_is_not_repeated() {
    let (_dir, server) = server();
    let gateway = Gateway::start(&server, |request| if request.key.is_some() { HOLD } else { Lose(Closed) });
    let (code, error) = call(&server, &format!("{},http://{}", gateway.url, server.address()), "put a 1", "");
    assert!(code == 2 && error.contains("the connection to the member failed"), "{error}");
    assert_eq!(revision(&server), "2");
}

#[test]
fn a_slow_refusal_still_leads_to_a_write() {
    let (_dir, server) = server();
    let attempts = AtomicUsize::new(0);
    let gateway = Gateway::start(&server, move |request| {
        if request.key.is_none() {
            return Pass;
        }
        attempts.fetch_add(1, SeqCst);
        wait_until("a second attempt", ANSWER_MAX, || (attempts.load(SeqCst) > 1).then_some(()));
        RELEASE_1_2
    });
    assert_eq!(call(&server, &gateway.url, "put a 1 --json --command-timeout 15s", ""), success(r#"{"revision":2}"#));
}

#[test]
fn a_deletion_needs_no_space_for_its_record() {
    let (_dir, server) = server();
    let full = Block(Status(507, r#"{"code":"no_space","detail":"etcdserver: mvcc: database space exceeded"}"#));
    let gateway = disturbing(&server, &[], full);
    text(&server, "put a 1");
    assert_eq!(call(&server, &gateway.url, "del a --idempotency-key k", "").0, 2);
    assert_eq!(call(&server, &gateway.url, "del a", ""), success("1"));
}

#[test]
fn a_full_table_refuses_only_new_keys_of_writes_that_add_data() {
    if is_omitted() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let server = Server::start_with(dir.path(), &["--quota-backend-bytes=2000000"]);
    text(&server, &format!("put large {}", "v".repeat(900)));
    let additions = (0..100).map(|number| json!({ "add": format!("n{number}"), "value": 1 }));
    let txn = json!({ "do": Vec::from_iter(additions.chain([json!({ "get": "large" })])) }).to_string();
    let write = |key: usize| direct(&server, &format!("txn --idempotency-key {key} --command-timeout 3s"), &txn);
    let first = write(0);
    let (_, error) = (1..1_000).map(write).find(|(code, _)| *code != 0).expect("the table has a limit");
    assert!(error.contains("The limit idempotency_bytes"), "{error}");
    assert!(direct(&server, "doctor", "").1.contains("the limit idempotency_bytes"));

    assert_eq!(write(0), first);
    assert_eq!(server.client().request("PUT", "/kv/plain", b"1").unwrap().status, 201);
    assert_eq!(direct(&server, "del large --idempotency-key delete", ""), success("1"));
}

#[test]
fn a_repetition_logs_in_again() {
    if is_omitted() {
        return;
    }
    let (_dir, server) = server();
    server.client().enable_auth("sesame");
    let expired = Block(Status(401, r#"{"code":"unauthenticated","detail":"etcdserver: invalid auth token"}"#));
    let gateway = disturbing(&server, &[Lose(Closed), expired], Pass);
    assert_eq!(call(&server, &gateway.url, "put a 1 --json --user root:sesame", ""), success(r#"{"revision":2}"#));
    assert_eq!(gateway.take_requests().iter().filter(|request| request.line.contains("authenticate")).count(), 2);
}

#[test]
fn a_conflict_names_a_key_that_is_not_text() {
    let (_dir, server) = server();
    run(&server, &[OsStr::new("put"), OsStr::from_bytes(b"a\xff"), OsStr::new("1")]);
    let txn = json!({ "if": [{ "key64": base64(b"a\xff"), "revision": 1 }, { "key": "b", "exists": true }], "do": [] });
    let only_v3 = disturbing(&server, &[], HOLD);
    let (code, error) = direct(&server, "txn", &txn.to_string());
    assert!(code == 1 && error.ends_with(" is at revision 2, b does not exist\n"), "{error}");
    assert_eq!((code, error), call(&server, &only_v3.url, "txn", &txn.to_string()));
}

/// On `/kv`, such a name would stand for its whole folder.
#[test]
fn a_revert_treats_a_key_that_ends_in_a_slash_as_one_key() {
    let (_dir, server) = server();
    text(&server, "put a/b/kept 1");
    server.client().call("/v3/kv/put", &json!({ "key": base64("a/b/"), "value": base64("1") }));
    for option in ["", " --steps", " --match **"] {
        for (revision, keys) in [(2, "a/b/kept\n"), (3, "a/b/\na/b/kept\n")] {
            text(&server, &format!("revert a/ --revision {revision} --yes{option}"));
            assert_eq!(text(&server, "ls -R a/"), keys, "{option}");
        }
    }
}
