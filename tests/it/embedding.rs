//! Members inside the process of the test, started through the public API of the library.

use std::{env, fs, net::SocketAddr, path::Path, process::Command, thread};

use revgate::{config::Settings, server::Server};
use serde_json::json;

use crate::support::{Client, base64, is_omitted, reserve_port, watchdog};

fn config(data_dir: &Path, more: &[&str]) -> Settings {
    let flags = ["--data-dir", data_dir.to_str().unwrap(), "--listen-client-urls", "http://127.0.0.1:0"];
    Settings::from_flags([&flags, more].concat()).unwrap()
}

async fn start(config: Settings) -> Server {
    watchdog::arm();
    // Programs must be able to start a member in a task.
    let starting = tokio::spawn(async {
        let server = Server::start_with(config).await.unwrap();
        server.ready().await.unwrap();
        server
    });
    starting.await.unwrap()
}

fn put(server: &Server, value: &str) {
    Client::new(server.addresses()[0]).call("/v3/kv/put", &json!({"key": base64("color"), "value": base64(value)}));
}

fn get(server: &Server) -> String {
    Client::new(server.addresses()[0]).get("/kv/color").unwrap().text()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_members_keep_their_own_data_and_start_again() {
    if is_omitted() {
        return;
    }
    let dirs = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
    let (first, second) = (start(config(dirs[0].path(), &[])).await, start(config(dirs[1].path(), &[])).await);
    put(&first, "blue");
    put(&second, "red");
    assert!(Server::start_with(config(dirs[0].path(), &[])).await.is_err(), "the data dir is in use");
    first.stop().await.unwrap();
    assert_eq!(get(&second), "red");
    let first = start(config(dirs[0].path(), &[])).await;
    assert_eq!(get(&first), "blue");
    first.stop().await.unwrap();
    second.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_members_form_a_cluster() {
    if is_omitted() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let ports = [(); 2].map(|()| reserve_port(SocketAddr::from(([127, 0, 0, 1], 0))));
    let urls = ports.each_ref().map(|port| format!("http://{}", port.local_addr().unwrap()));
    let cluster = format!("--initial-cluster=a={},b={}", urls[0], urls[1]);
    let member = |name: &str, url: &str| {
        let flags = ["--name", name, "--listen-peer-urls", url, "--initial-advertise-peer-urls", url, &cluster];
        start(config(&dir.path().join(name), &flags))
    };
    let (a, b) = tokio::join!(member("a", &urls[0]), member("b", &urls[1]));
    put(&a, "blue");
    assert_eq!(get(&b), "blue");
    a.stop().await.unwrap();
    b.stop().await.unwrap();
}

#[test]
fn a_configuration_file_gives_the_same_settings_as_flags() {
    if is_omitted() {
        return;
    }
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, "name: a\nmax-txn-ops: 7\n").unwrap();
    let of_file = Settings::from_flags(["--config-file", file.path().to_str().unwrap()]).unwrap();
    assert_eq!(of_file, Settings::from_flags(["--name=a", "--max-txn-ops=7"]).unwrap());
}

#[test]
fn invalid_flags_are_returned_as_errors() {
    if is_omitted() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("config.yaml");
    fs::write(&file, "max-txn-ops: 0\n").unwrap();
    let (data_dir, file) = (dir.path().to_str().unwrap(), file.to_str().unwrap());
    for (flags, expected) in [
        (&["--no-such-flag"][..], "--no-such-flag"),
        (&["--help"], "--data-dir"),
        (&["--drain-timeout", "soon"], "--drain-timeout"),
        (&["--election-timeout=5"], "--election-timeout: 5 is less than"),
        (&["--log-format=json"], "tracing subscriber"),
        (&["--log-outputs=stdout"], "tracing subscriber"),
        (&["--data-dir", data_dir, "--initial-cluster-state=existing"], "there is no data"),
        (&["--config-file", file], "config.yaml line 1: 0 is not between"),
    ] {
        let error = Settings::from_flags(flags).unwrap_err().to_string();
        assert!(error.contains(expected), "{flags:?}: {error}");
    }
}

#[test]
fn variables_do_not_change_the_settings() {
    if is_omitted() {
        return;
    }
    watchdog::arm();
    if env::var_os("REVGATE_NAME").is_some() {
        let read = Settings::from_flags(["--max-txn-ops=7"]).unwrap();
        assert_eq!(read, Settings::from_flags(["--max-txn-ops=7", "--name=default"]).unwrap());
        return;
    }
    // Only a new process can get a variable safely.
    let mut again = Command::new(env::current_exe().unwrap());
    again.args(["--exact", thread::current().name().unwrap()]).env("REVGATE_NAME", "other");
    let output = String::from_utf8(again.output().unwrap().stdout).unwrap();
    assert!(output.contains(" 1 passed;"), "{output}");
}
