//! Tests of the commands that work on files: their output and exit codes.

use std::{
    fs,
    os::unix::fs::PermissionsExt as _,
    path::Path,
    process::{Command, Output},
};

use serde_json::{Value, json};

use crate::support::{Server, base64, is_omitted};

/// Runs a command. Returns its exit code, standard output and standard error.
pub(crate) fn revgate(args: &[&str]) -> (i32, String, String) {
    crate::support::watchdog::arm();
    let Output { status, stdout, stderr } = Command::new(env!("CARGO_BIN_EXE_revgate")).args(args).output().unwrap();
    let text = |bytes: Vec<u8>| String::from_utf8(bytes).unwrap();
    (status.code().expect("a code, not a signal"), text(stdout), text(stderr))
}

fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

/// Starts a member with ten keys, one of which has several revisions. Returns the server and its URL.
fn member(dir: &Path) -> (Server, String) {
    let server = Server::start(&dir.join("data"));
    let mut client = server.client();
    for number in 0..10 {
        client.call("/v3/kv/put", &json!({ "key": format!("a2V{number}"), "value": base64("value") }));
    }
    client.call("/v3/kv/put", &json!({ "key": base64("ket"), "value": base64("second") }));
    let url = format!("http://{}", server.address());
    (server, url)
}

#[test]
fn saves_inspects_restores_and_serves_a_snapshot() {
    if is_omitted() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let (server, url) = member(dir.path());
    let file = dir.path().join("snapshot");
    let (code, said, error) = revgate(&["snapshot", "save", text(&file), "--endpoint", &url]);
    assert_eq!((code, said.starts_with("saved "), &error[..]), (0, true, ""), "{said}");
    assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
    assert!(!dir.path().join("snapshot.part").exists());
    let (code, _, error) = revgate(&["snapshot", "save", text(&file), "--endpoint", &url]);
    assert!(code == 1 && error.contains("already exists"), "{error}");

    let (code, said, _) = revgate(&["snapshot", "status", "--json", text(&file)]);
    let status: Value = serde_json::from_str(&said).unwrap();
    assert_eq!((code, &status["revision"], &status["totalKey"]), (0, &json!(12), &json!(10)));
    let (code, said, _) = revgate(&["snapshot", "status", text(&file)]);
    assert!(code == 0 && said.contains("3.7.0") && said.contains(&format!("{:x}", status["hash"].as_u64().unwrap())));

    let data = dir.path().join("restored");
    let (code, said, error) = revgate(&["snapshot", "restore", text(&file), "--data-dir", text(&data)]);
    assert_eq!((code, &error[..]), (0, ""));
    assert!(said.contains("Its SHA-256 is correct") && said.contains("revgate serve --data-dir"), "{said}");
    let (code, _, error) = revgate(&["snapshot", "restore", text(&file), "--data-dir", text(&data)]);
    assert!(code == 1 && error.contains("is not empty"), "{error}");

    let restored = Server::start(&data);
    let whole = json!({ "key": base64("\0"), "range_end": base64("\0") });
    for revision in [2, 11, 12] {
        let mut query = whole.clone();
        query["revision"] = json!(revision.to_string());
        let pairs = |server: &Server| server.client().call("/v3/kv/range", &query)["kvs"].clone();
        assert_eq!(pairs(&restored), pairs(&server));
    }
    let put = restored.client().call("/v3/kv/put", &json!({ "key": base64("new") }));
    assert!(put["header"]["revision"].as_str().unwrap().parse::<i64>().unwrap() > 1_000_000_000);
}

#[test]
fn check_has_exit_codes_for_intact_damaged_and_missing_files() {
    if is_omitted() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let (server, url) = member(dir.path());
    let db = dir.path().join("data/member/snap/db");
    let (code, _, error) = revgate(&["check", text(&db)]);
    assert!(code == 2 && error.contains("in use by a running member"), "{error}");
    let file = dir.path().join("snapshot");
    assert_eq!(revgate(&["snapshot", "save", text(&file), "--endpoint", &url]).0, 0);
    server.kill();

    let (code, said, _) = revgate(&["check", text(&file)]);
    assert!(code == 0 && said.contains("is intact") && said.contains("SHA-256 is correct"), "{said}");
    assert_eq!(revgate(&["check", text(&db)]).0, 0, "a member that was killed leaves a sound file");
    let (code, said, _) = revgate(&["inspect", text(&file)]);
    assert!(code == 0 && said.contains("largest keys"), "{said}");
    let (code, said, _) = revgate(&["inspect", "--json", text(&file)]);
    let inspected: Value = serde_json::from_str(&said).unwrap();
    assert!(code == 0 && inspected["buckets"].as_array().unwrap().len() == 12, "{said}");

    let mut bytes = fs::read(&file).unwrap();
    bytes[4096 + 24] ^= 1;
    fs::write(&file, &bytes).unwrap();
    let (code, said, _) = revgate(&["check", text(&file)]);
    assert!(code == 1 && said.contains("page 1: ") && said.contains("is damaged: 2 findings"), "{said}");
    fs::write(&file, vec![0; 8192]).unwrap();
    let (code, _, error) = revgate(&["check", text(&file)]);
    assert!(code == 1 && error.contains("both meta pages are damaged"), "{error}");
    assert_eq!(revgate(&["check", text(&dir.path().join("nothing"))]).0, 2);
    assert_eq!(revgate(&["check"]).0, 2);
}

#[test]
fn a_failed_save_leaves_no_file() {
    if is_omitted() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let (server, url) = member(dir.path());
    let file = dir.path().join("snapshot");
    let save = |more: &[&str]| revgate(&[&["snapshot", "save", text(&file)][..], more].concat());
    for (more, expected) in [
        (&["--endpoint", &url, "--user", "nobody:wrong"][..], "the member responded with status"),
        (&["--endpoint", &url, "--user", "nobody"], "--user"),
        (&["--endpoint", "https://127.0.0.1:1", "--cacert", "none.pem"], "cannot read none.pem"),
        (&["--endpoint", "127.0.0.1"], "expected a URL"),
    ] {
        let (code, _, error) = save(more);
        assert!(code == 1 && error.contains(expected), "{error}");
    }
    server.kill();
    let (code, _, error) = save(&["--endpoint", &url]);
    assert!(code == 1 && error.contains("cannot be reached"), "{error}");
    let left: Vec<_> = fs::read_dir(dir.path()).unwrap().map(|entry| entry.unwrap().file_name()).collect();
    assert_eq!(left, ["data"]);
}
