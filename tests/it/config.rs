//! Tests of settings from the command line, the environment and a file.

use std::{fs, process::Command};

use serde_json::{Value, json};

use crate::support::{Server, is_omitted};

/// Runs `revgate config print --json` with a file, environment variables and flags. Returns its exit code, standard
/// output and standard error.
fn print(path: &str, variables: &[(&str, &str)], flags: &[&str]) -> (Option<i32>, String, String) {
    crate::support::watchdog::arm();
    let mut command = Command::new(env!("CARGO_BIN_EXE_revgate"));
    command.args(["config", "print", "--json", "--config-file", path]).args(flags).envs(variables.iter().copied());
    let done = command.output().expect("the binary");
    let text = |bytes| String::from_utf8(bytes).expect("text");
    (done.status.code(), text(done.stdout), text(done.stderr))
}

fn setting(printed: &Value, name: &str) -> Value {
    let settings = printed["settings"].as_array().expect("settings");
    settings.iter().find(|setting| setting["name"] == name).expect("a setting").clone()
}

#[test]
fn flags_override_variables_and_variables_override_the_file() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("revgate.yaml");
    let path = path.to_str().unwrap();
    fs::write(path, "name: file\nmax-txn-ops: 1\nmax-request-bytes: 2048\nsnapshot-count: 7\nenable-pprof: true\n")
        .unwrap();
    let variables = [("REVGATE_NAME", "variable"), ("REVGATE_MAX_TXN_OPS", "2"), ("REVGATE_MAX_TXN_OP", "3")];
    let (code, printed, complaints) = print(path, &variables, &["--name", "flag"]);
    assert_eq!((code, &complaints[..]), (Some(0), ""));
    let printed: Value = serde_json::from_str(&printed).unwrap();
    for (name, value, origin) in [
        ("name", "flag", json!({"kind": "flag"})),
        ("max-txn-ops", "2", json!({"kind": "environment", "variable": "REVGATE_MAX_TXN_OPS"})),
        ("snapshot-count", "7", json!({"kind": "file", "path": path, "line": 4})),
        ("max-connections", "50000", json!({"kind": "default"})),
    ] {
        assert_eq!(setting(&printed, name), json!({"name": name, "value": value, "origin": origin}));
    }
    let warnings = printed["warnings"].as_array().unwrap();
    let told = |text: &str| warnings.iter().any(|warning| warning.as_str().unwrap().contains(text));
    assert!(told("enable-pprof in") && told("line 5: has no effect here"), "{warnings:?}");
    assert!(told("REVGATE_MAX_TXN_OP is set and is no setting; did you mean REVGATE_MAX_TXN_OPS?"), "{warnings:?}");
}

#[test]
fn reports_the_source_of_an_invalid_setting() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("revgate.yaml");
    let path = path.to_str().unwrap();
    fs::write(path, "name: a\nmax-txn-ops: 0\n").unwrap();
    let told = |place: &str| format!("error: {place}: 0 is not between 1 and 1000000\n");
    let (code, _, complaint) = print(path, &[], &[]);
    assert_eq!((code, complaint), (Some(2), told(&format!("max-txn-ops in {path} line 2"))));
    let (code, _, complaint) = print(path, &[("REVGATE_MAX_TXN_OPS", "0")], &[]);
    assert_eq!((code, complaint), (Some(2), told("REVGATE_MAX_TXN_OPS")));
    fs::write(path, "nam: a\n").unwrap();
    let (code, printed, complaint) = print(path, &[], &[]);
    assert_eq!((code, &printed[..]), (Some(2), ""));
    assert_eq!(complaint, format!("error: {path} line 1: nam is no setting; did you mean name?\n"));
}

#[test]
fn a_member_reads_its_configuration_file() {
    if is_omitted() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("revgate.yaml");
    fs::write(&path, "name: by-file\nlisten-metrics-urls: http://127.0.0.1:0\n").unwrap();
    let server = Server::start_with(&dir.path().join("data"), &["--config-file", path.to_str().unwrap()]);
    let members = server.client().call("/v3/cluster/member/list", &json!({}));
    assert_eq!(members["members"][0]["name"], "by-file");
    assert!(server.output().contains("probes and metrics are on http://127.0.0.1:"), "{}", server.output());
}

#[test]
fn a_command_line_of_etcd_starts_a_member_with_warnings() {
    if is_omitted() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let flags = ["--name", "first", "--enable-pprof", "--max-snapshots", "5", "--name", "last"];
    let server = Server::start_with(&dir.path().join("data"), &flags);
    let members = server.client().call("/v3/cluster/member/list", &json!({}));
    assert_eq!(members["members"][0]["name"], "last");
    let output = server.output();
    assert!(output.contains("--enable-pprof has no effect here: there is no profiler in the process"), "{output}");
    assert!(output.contains("--max-snapshots has no effect here: "), "{output}");
    let (code, _, complaint) = crate::files::revgate(&["serve", "--no-such-thing"]);
    assert!(code == 2 && complaint.contains("--no-such-thing"), "{complaint}");
}

#[test]
fn the_yaml_of_config_print_is_a_configuration_file() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("printed");
    let path = path.to_str().unwrap();
    let flags = ["--backend-batch-interval=2", "--console-title=a:  \"b\" # \\", "--strict-json", "--host-whitelist="];
    let values = |printed: &str| {
        let printed: Value = serde_json::from_str(printed).unwrap();
        assert_eq!(setting(&printed, "backend-batch-interval")["value"], "2s");
        printed["settings"].as_array().unwrap().iter().map(|setting| setting["value"].clone()).collect::<Vec<_>>()
    };
    fs::write(path, "name: no\n").unwrap();
    let expected = values(&print(path, &[], &flags).1);
    let (_, printed, _) =
        crate::files::revgate(&[&["config", "print", "--yaml", "--config-file", path][..], &flags].concat());
    fs::write(path, printed).unwrap();
    let (code, again, complaints) = print(path, &[], &[]);
    assert_eq!((code, &complaints[..]), (Some(0), ""));
    assert_eq!(values(&again), expected);
}
