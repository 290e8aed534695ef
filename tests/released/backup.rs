//! Reads the continuous backups and the exports that releases have written.

use std::{fs, os::unix::fs::MetadataExt as _, time::UNIX_EPOCH};

use serde_json::{Value, json};

use crate::{
    command_line::revgate,
    store::{Store, WAIT_MAX, list, texts},
    support::{Server, base64, wait_until},
};

pub(crate) fn restores_and_continues_a_backup(commit: &str) {
    let store = Store::unpack(commit, "backup");
    restore(&store);
    continue_upload(&store);
}

pub(crate) fn restores_and_continues_an_encrypted_backup(commit: &str) {
    let store = Store::unpack(commit, "encrypted_backup");
    let output = revgate().args(["export", "", "--from", url(&store)]).output().unwrap();
    assert!(!output.status.success() && String::from_utf8_lossy(&output.stderr).contains("--identity"), "{output:?}");
    restore(&store);
    continue_upload(&store);
}

fn url(store: &Store) -> &str {
    store.expected["source"][0].as_str().unwrap()
}

/// Runs a command, followed by the URL and the key of the backup.
fn run_on_backup(store: &Store, arguments: &[&str]) -> String {
    store.run(&[arguments, &texts(&store.expected["source"])].concat())
}

fn parse(text: &str) -> Value {
    serde_json::from_str(text).unwrap()
}

fn restore(store: &Store) {
    assert_eq!(parse(&run_on_backup(store, &["backup", "verify", "--json"])), store.expected["verified"]);
    for (revision, expected) in store.expected["exports"].as_object().unwrap() {
        let mut exported = run_on_backup(store, &["export", "", "--revision", revision, "--from"]);
        // Since feature level 8, spaces before the closing brace mark the lines that another one follows.
        if !expected.as_str().unwrap().contains(" }\n") {
            exported = exported.replace("  }\n", "}\n").replace(" }\n", "}\n");
        }
        assert_eq!(exported, *expected, "export of revision {revision}");
    }
    run_on_backup(store, &["backup", "restore", "--keep-revision", "--data-dir=default"]);
    store.check();
}

/// Makes the markers name the unpacked data dir as their writer. It would otherwise count as a copy, which begins a
/// timeline of its own. Releases before feature level 8 have no markers.
fn adopt_markers(store: &Store) {
    let Ok(markers) = fs::read_dir(store.path("bucket/markers")) else { return };
    let dir = store.path("uploader").metadata().unwrap();
    let created = dir.created().map_or(0, |time| time.duration_since(UNIX_EPOCH).unwrap().as_nanos() as u64);
    let (field, sum) = (
        |identity: u64| format!(r#""data_dir":{identity}"#),
        |text: &str| format!("-{}.", crc32c::crc32c(text.as_bytes())),
    );
    for path in Vec::from_iter(markers.map(|entry| entry.unwrap().path())) {
        let old = fs::read_to_string(&path).unwrap();
        let new = old.replace(&field(parse(&old)["data_dir"].as_u64().unwrap()), &field(dir.ino() ^ created));
        let name = path.file_name().unwrap().to_str().unwrap().replace(&sum(&old), &sum(&new));
        fs::remove_file(&path).unwrap();
        fs::write(path.with_file_name(name), new).unwrap();
    }
}

/// Starts the member that wrote the backup, which must append to the timeline of the release.
fn continue_upload(store: &Store) {
    adopt_markers(store);
    let mut member = store.start_member("uploader", &texts(&store.expected["uploader"]));
    let written = member.write();
    wait_until("the upload of the write", WAIT_MAX, || {
        let listed = parse(&store.run(&["backup", "list", "--json", url(store)]));
        let [timeline] = list(&listed["timelines"]) else { panic!("the member began another timeline: {listed}") };
        (timeline["ranges"][0]["last_revision"] == written).then_some(())
    });
    member.server.stop();
    run_on_backup(store, &["backup", "verify"]);
    assert_eq!(parse(&run_on_backup(store, &["export", "new", "--from"]))["revision"], written);
}

pub(crate) fn imports_an_export(commit: &str) {
    let store = Store::unpack(commit, "export");
    let server = Server::start(&store.path("default"));
    let mut client = server.client();
    for lease in list(&store.expected["leases"]) {
        client.call("/v3/lease/grant", &json!({"ID": lease, "TTL": 100_000}));
    }
    let endpoint = format!("--endpoint=http://{}", server.address());
    store.run(&["import", "", "export.jsonl", "--all-keys", "--yes", &endpoint]);
    // An import assigns new revisions.
    let pairs = |range: &Value| -> Vec<Value> {
        list(&range["kvs"]).iter().map(|pair| json!([pair["key"], pair["value"], pair["lease"]])).collect()
    };
    let found = client.call("/v3/kv/range", &json!({"key": base64([0]), "range_end": base64([0])}));
    assert_eq!(pairs(&found), pairs(&store.expected));
}
