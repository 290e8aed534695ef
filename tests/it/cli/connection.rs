//! Members that are stopped, hang or lose connections.

use std::{io::Write as _, net::TcpListener, process::Output, thread};

use rustix::process::Signal;

use super::{
    command,
    exec::{Running, restart, server},
    mock::Mock,
    revgate, run,
};

/// Returns the URL of a member that accepts connections, but never answers.
fn hanging_member() -> (TcpListener, String) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    (listener, url)
}

fn error(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

#[test]
fn an_error_names_the_limit_and_its_flag() {
    if crate::support::is_omitted() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let server = crate::support::Server::start(dir.path());
    let txn = format!(r#"{{"do":[{}]}}"#, [r#"{"get":"a"}"#; 129].join(","));
    let (_, error) = super::repeats::call(&server, &super::atomic::held(&server).url, "txn", &txn);
    assert!(error.contains("128") && error.contains("--max-txn-ops"), "{error}");
}

#[test]
fn a_watch_continues_after_a_restart_of_the_member() {
    let (dir, server) = server();
    run(&server, &["put", "a/1", "x"]);
    let mut watch = Running::start(revgate(&server, &["watch", "a/", "--since", "1"]));
    assert!(watch.line().ends_with("2  put  a/1  x"));
    let address = format!("http://{}", server.address());
    server.terminate();
    server.wait();
    let server = restart(&dir.path().join("data"), &address);
    run(&server, &["put", "a/2", "y"]);
    assert!(watch.line().ends_with("3  put  a/2  y"));
    watch.send(Signal::KILL);
    watch.wait();
}

/// While etcd stops, its gateway ends a watch with this error.
#[test]
fn a_watch_continues_after_its_stream_was_canceled() {
    let (_dir, server) = server();
    let (listener, url) = hanging_member();
    let member = thread::spawn(move || {
        for line in [
            r#"{"error":{"code":1,"message":"grpc: the client connection is closing"}}"#,
            r#"{"result":{"header":{"revision":"2"},"events":[{"kv":{"key":"YQ==","value":"eA==","mod_revision":"2"}}]}}"#,
        ] {
            let (mut connection, _) = super::mock::accept(&listener);
            let length = line.len() + 1;
            write!(connection, "HTTP/1.1 200 OK\r\ncontent-length: {length}\r\n\r\n{line}\n").unwrap();
        }
    });
    let mut watch = Running::start(revgate(&server, &["watch", "a", "--endpoint", &url]));
    assert!(watch.line().ends_with("2  put  a  x"));
    watch.send(Signal::KILL);
    watch.wait();
    member.join().unwrap();
}

#[test]
#[ignore = "takes several seconds: .ci/run long_tests"]
fn locks_and_logins_use_the_next_member_if_one_hangs() {
    let (_dir, server) = server();
    run(&server, &["user", "add", "root", "--no-password"]);
    let (_hanging, url) = hanging_member();
    let endpoints = format!("{url},http://{}", server.address());
    let options = ["--endpoint", &endpoints, "--command-timeout", "1s"];
    run(&server, &[&["exec", "--lock", "backup"], &options[..], &["--", "true"]].concat());
    // Authentication is disabled, so the second member refuses the login.
    let login = revgate(&server, &[&["get", "a", "--user", "ann:secret"], &options[..]].concat()).output().unwrap();
    assert!(error(&login).contains("authentication is not enabled"), "{}", error(&login));
}

#[test]
#[ignore = "takes several seconds: .ci/run long_tests"]
fn waiting_for_a_lock_ends_even_if_the_member_hangs() {
    let (_dir, server) = server();
    let mut holder = Running::start(revgate(&server, &["lock", "backup"]));
    holder.line();
    let waiting = Running::start(revgate(&server, &["exec", "--lock", "backup", "--wait", "1s", "--", "true"]));
    super::exec::wait_for_queue(&server, 2);
    server.send(Signal::STOP);
    assert_eq!(waiting.wait().code(), Some(2));
    server.send(Signal::CONT);
    holder.send(Signal::TERM);
    holder.wait();
}

#[test]
fn a_lost_connection_is_not_an_invalid_response() {
    let (_dir, server) = server();
    let (listener, url) = hanging_member();
    let member = thread::spawn(move || {
        let (mut connection, _) = listener.accept().unwrap();
        connection.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 100\r\n\r\n{").unwrap();
    });
    let output = revgate(&server, &["get", "a", "--endpoint", &url]).output().unwrap();
    member.join().unwrap();
    assert!(error(&output).contains("the connection to the member failed"), "{}", error(&output));
}

#[test]
fn a_write_goes_to_the_next_member_if_one_is_down() {
    let (_dir, server) = server();
    let closed = crate::support::reserve_port("127.0.0.1:0".parse().unwrap());
    let endpoints = format!("http://{},http://{}", closed.local_addr().unwrap(), server.address());
    run(&server, &["put", "a", "x", "--endpoint", &endpoints]);
    assert_eq!(run(&server, &["get", "a"]), b"x");
}

#[test]
fn a_request_follows_no_redirect_and_no_proxy_variable() {
    let (_dir, server) = server();
    let (listener, url) = hanging_member();
    let target = format!("http://{}", server.address());
    let redirect = format!("HTTP/1.1 307 -\r\nlocation: {target}/v3/kv/range\r\ncontent-length: 0\r\n\r\n");
    thread::spawn(move || super::mock::accept(&listener).0.write_all(redirect.as_bytes()));
    let mut get = revgate(&server, &["get", "a", "--endpoint", &url]);
    let output = get.env("HTTP_PROXY", &target).env_remove("NO_PROXY").env_remove("no_proxy").output().unwrap();
    assert!(error(&output).contains("the member responded with status 307"), "{}", error(&output));
}

#[test]
fn empty_variables_count_as_not_set() {
    let (_dir, server) = server();
    let mut get = command(env!("CARGO_BIN_EXE_revgate"), &server);
    for name in ["ENDPOINT", "USER", "PASSWORD", "CACERT", "CERT", "KEY"] {
        get.env(format!("REVGATE_{name}"), "");
    }
    get.env("ETCDCTL_ENDPOINTS", server.address().to_string()).args(["get", "a", "--or", "-"]);
    assert_eq!(get.output().unwrap().stdout, b"-");
}

const CHANGE: &str = r#"{"result":{"events":[{"kv":{"key":"YQ==","value":"eA==","mod_revision":"2"}}]}}"#;
const EMPTY: &str = r#"{"header":{}}"#;
const OVERLOAD: &str = r#"{"code":8,"message":"etcdserver: too many requests"}"#;

#[test]
fn a_watch_continues_after_overload() {
    let (_dir, server) = server();
    let ended = format!("{{\"error\":{OVERLOAD}}}");
    let responses = [(429, OVERLOAD), (503, "{}"), (200, &ended), (429, OVERLOAD), (200, CHANGE)];
    let member = Mock::start(responses.map(|(status, body)| (status, body.to_owned())).into());
    let mut watch = Running::start(revgate(&server, &["watch", "a", "--since", "1", "--endpoint", &member.url]));
    assert!(watch.line().ends_with("2  put  a  x"));
    watch.send(Signal::KILL);
    watch.wait();
    assert!(member.requests().iter().all(|request| request["create_request"]["start_revision"] == "2"));
}

#[test]
fn waiting_for_a_key_continues_after_overload() {
    let (_dir, server) = server();
    let member = Mock::start(vec![(200, EMPTY.into()), (429, OVERLOAD.into()), (200, CHANGE.into())]);
    assert_eq!(run(&server, &["get", "a", "--wait", "1m", "--endpoint", &member.url]), b"x");
}

#[test]
fn all_requests_of_a_stale_read_are_serializable() {
    let (_dir, server) = server();
    let first_page = r#"{"header":{},"kvs":[{"key":"YS9i"}],"more":true}"#;
    for (args, responses) in [
        (&["get", "a/"][..], &[first_page, EMPTY][..]),
        (&["get", "missing"], &[EMPTY; 3]),
        (&["ls", "missing/"], &[EMPTY; 2]),
        (&["ls", "--count"], &[EMPTY]),
    ] {
        for is_stale in [true, false] {
            let member = Mock::start(responses.iter().map(|body| (200, (*body).to_owned())).collect());
            let mut read = revgate(&server, args);
            let output = read.args(["--endpoint", &member.url]).args(is_stale.then_some("--stale")).output().unwrap();
            assert_ne!(output.status.code(), Some(2), "{}", error(&output));
            assert!(member.requests().iter().all(|request| request["serializable"] == is_stale), "{args:?}");
        }
    }
}

#[test]
fn a_misspelled_name_removes_no_member() {
    let (_dir, server) = server();
    let member =
        Mock::start(vec![(200, r#"{"header":{},"members":[{"ID":"1","name":"m1"},{"ID":"2","name":"m2"}]}"#.into())]);
    let output = revgate(&server, &["member", "retain", "m1", "n2", "--endpoint", &member.url]).output().unwrap();
    assert!(error(&output).contains("member not found: n2, so no member was removed"), "{}", error(&output));
}

#[test]
fn a_response_that_is_not_json_is_no_success() {
    let (_dir, server) = server();
    for args in [&["del", "a"][..], &["ls"], &["role", "add", "r"], &["lease", "add", "1m"]] {
        for body in ["", "<html>", "{} {}"] {
            // `del` tries `/kv` first.
            let member = Mock::start(vec![(200, body.into()); 2]);
            let output = revgate(&server, args).args(["--endpoint", &member.url]).output().unwrap();
            assert_eq!(output.status.code(), Some(2), "{args:?} {body:?}");
            assert!(error(&output).contains("the member sent an invalid response"), "{args:?}: {}", error(&output));
        }
    }
}
