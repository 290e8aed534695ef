//! Tests of `revgate doctor` with real members: its output and exit codes.

use std::{path::PathBuf, time::Duration};

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::{
    files::revgate,
    support::{Server, base64, is_omitted, reserve_port, wait_until},
};

const WAIT_MAX: Duration = Duration::from_secs(60);
/// Findings that a healthy member reports on a loaded machine.
const FINDINGS_OF_LOAD: [&str; 4] = ["processor_short", "log_slow", "apply_slow", "backend_commit_slow"];

/// Returns a data directory, in memory if possible. On a slow disk, `doctor` would report that disk.
fn data_dir() -> TempDir {
    let shared = PathBuf::from("/dev/shm");
    if shared.is_dir() { tempfile::tempdir_in(shared).unwrap() } else { tempfile::tempdir().unwrap() }
}

fn url(server: &Server) -> String {
    format!("http://{}", server.address())
}

/// Puts values until the quota is reached.
fn fill(server: &Server) {
    let mut client = server.client();
    let value = base64(vec![b'v'; 64 << 10]);
    for number in 0..1_000 {
        let body = json!({"key": base64(format!("k{number}")), "value": value});
        if client.post("/v3/kv/put", body.to_string()).unwrap().status == 429 {
            return;
        }
    }
    panic!("no refusal");
}

#[test]
fn reports_healthy_full_and_unreachable_members() {
    if is_omitted() {
        return;
    }
    let (well_dir, full_dir) = (data_dir(), data_dir());
    let well = Server::start(well_dir.path());
    well.client().call("/v3/kv/put", &json!({"key": base64("foo"), "value": base64("bar")}));
    let (code, said, error) = revgate(&["doctor", "--endpoint", &url(&well)]);
    assert!(code <= 1 && said.starts_with(&url(&well)), "{code} {said}{error}");
    assert_eq!(code == 0, said.contains(": All is well"), "{code} {said}");

    let full = Server::start_with(full_dir.path(), &["--quota-backend-bytes=1048576"]);
    fill(&full);
    let (code, said, error) = revgate(&["doctor", "--endpoint", &url(&full)]);
    assert_eq!((code, &error[..]), (1, ""), "{said}");
    for expected in
        ["critical: The quota is full: the NOSPACE alarm is raised", "of 1.0 MiB used", "What to do: Delete"]
    {
        assert!(said.contains(expected), "{expected:?} is not in {said}");
    }

    let closed = reserve_port(([127, 0, 0, 1], 0).into());
    let gone = format!("http://{}", closed.local_addr().unwrap());
    let (code, said, _) = revgate(&["doctor", "--endpoint", &gone]);
    assert!(code == 2 && said.starts_with(&format!("{gone}: The member cannot be reached.")), "{code} {said}");

    // With all three members, the worst one determines the exit code, and each is reported.
    let all = [url(&well), url(&full), gone.clone()].join(",");
    let (code, said, _) = revgate(&["doctor", "--endpoints", &all, "--json"]);
    assert_eq!(code, 2);
    let said: Value = serde_json::from_str(&said).unwrap();
    let members = said["members"].as_array().unwrap();
    assert_eq!(members.iter().map(|member| &member["is_reachable"]).collect::<Vec<_>>(), [true, true, false]);
    let codes = |member: &Value| {
        let findings = member["findings"].as_array().unwrap();
        findings.iter().map(|finding| finding["code"].as_str().unwrap().to_owned()).collect::<Vec<_>>()
    };
    assert!(codes(&members[0]).iter().all(|code| FINDINGS_OF_LOAD.contains(&code.as_str())), "{said}");
    assert!(codes(&members[1]).contains(&"quota_full".to_owned()), "{said}");
    assert_eq!(codes(&members[2]), ["unreachable"]);
    let report = &members[1]["report"];
    assert_eq!(report["room"]["nospace"], true);
    assert_eq!(report["proposed_index"], report["applied_index"]);
    assert_eq!(report["last_minute"]["fsync"]["running_seconds"], Value::Null);
}

#[test]
fn reports_missing_credentials_and_invalid_addresses() {
    if is_omitted() {
        return;
    }
    let dir = data_dir();
    let server = Server::start(dir.path());
    let mut client = server.client();
    client.enable_auth("sesame");
    let (code, said, _) = revgate(&["doctor", "--endpoint", &url(&server)]);
    assert!(code == 2 && said.contains("use --user with a user that has the role root"), "{code} {said}");
    let (code, said, _) = revgate(&["doctor", "--endpoint", &url(&server), "--user", "root:sesame"]);
    assert!((code == 0 || code == 1) && !said.contains("cannot be reached"), "{code} {said}");
    // An invalid address does not prevent the report about the others.
    let both = format!("nonsense,{}", url(&server));
    let (code, said, _) = revgate(&["doctor", "--endpoints", &both, "--user", "root:sesame"]);
    assert!(code == 2 && said.contains("expected a URL"), "{said}");
    assert!(said.lines().any(|line| line.starts_with(&url(&server))), "{said}");
}

#[test]
fn the_files_count_as_verified_only_after_a_start_or_a_scrub_that_has_read_them() {
    if is_omitted() {
        return;
    }
    let files = |server: &Server| {
        let (_, said, _) = revgate(&["status", "--json", "--endpoint", &url(server)]);
        let status: Value = serde_json::from_str(&said).unwrap();
        let check = status["checks"].as_array().unwrap().iter().find(|check| check["name"] == "files").unwrap();
        format!("{}: {}", check["outcome"].as_str().unwrap(), check["detail"].as_str().unwrap())
    };
    let (dir, no_scrubs) = (data_dir(), ["--scrub-interval=0"]);
    let verified = "passed: verified at the start and at each read; scrubs are turned off";
    let server = Server::start_with(dir.path(), &no_scrubs);
    assert_eq!(files(&server), verified);
    // Only a store of 64 MiB saves its key index.
    let (mut client, value) = (server.client(), vec![b'v'; 1 << 20]);
    for number in 0..65 {
        assert_eq!(client.request("PUT", &format!("/kv/{number}"), &value).unwrap().status, 201);
    }
    server.stop();

    let server = Server::start_with(dir.path(), &no_scrubs);
    let said = files(&server);
    assert!(said.starts_with("not_checked: only the values that were read"), "{said}");
    server.kill();

    let server = Server::start_with(dir.path(), &no_scrubs);
    assert_eq!(files(&server), verified);
    server.stop();

    let server = Server::start_with(dir.path(), &["--scrub-interval=1s", "--scrub-rate=1GiB"]);
    wait_until("a scrub", WAIT_MAX, || files(&server).starts_with("passed: verified by a scrub").then_some(()));
}
