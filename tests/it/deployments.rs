//! Flags, variables and configuration files as deployments of etcd have them.

mod listeners;
mod process;

use std::{
    fs,
    os::unix::net::{SocketAddr, UnixDatagram},
    path::Path,
};

use serde_json::json;

use self::process::Launch;
use crate::support::{ANSWER_MAX, Server, base64};

fn put(server: &Server, key: &str) {
    server.client().call("/v3/kv/put", &json!({"key": base64(key)}));
}

fn has_key(server: &Server, key: &str) -> bool {
    server.client().call("/v3/kv/range", &json!({"key": base64(key)}))["count"] == "1"
}

fn has_store(dir: &Path) -> bool {
    dir.join("member/snap/db").exists()
}

#[test]
fn variables_of_etcd_configure_a_member_and_config_print_names_them() {
    let dir = tempfile::tempdir().unwrap();
    let variables = [
        ("ETCD_NAME", "infra1"),
        ("ETCD_DATA_DIR", "data"),
        ("ETCD_WAL_DIR", ""),
        ("ETCD_PORT", "tcp://10.0.0.1:2379"),
    ];
    let launch = Launch::revgate(dir.path()).variables(&variables);
    let server = launch.start(&[]);
    assert_eq!(server.client().call("/v3/cluster/member/list", &json!({}))["members"][0]["name"], "infra1");
    assert!(has_store(&dir.path().join("data")) && !server.output().contains("ETCD_"), "{}", server.output());

    let (code, table, _) = launch.run(&["config", "print"]);
    let row = table.lines().find(|row| row.starts_with("name ")).unwrap();
    assert_eq!((code, row.split_whitespace().collect::<Vec<_>>()), (0, vec!["name", "infra1", "ETCD_NAME"]));
    fs::write(dir.path().join("printed"), launch.run(&["config", "print", "--yaml"]).1).unwrap();
    assert_eq!(Launch::revgate(dir.path()).run(&["config", "print", "--config-file", "printed"]).0, 0);
}

#[test]
fn a_variable_that_restricts_access_is_never_ignored() {
    let dir = tempfile::tempdir().unwrap();
    let (code, _, error) = Launch::revgate(dir.path()).variables(&[("ETCD_CLIENT_CERT_AUTH", "ture")]).run(&[]);
    assert!(code == 2 && error.contains("ETCD_CLIENT_CERT_AUTH: \"ture\": expected true or false"), "{error}");
    let server = Launch::revgate(dir.path()).variables(&[("ETCD_HOST_WHITELIST", "127.0.0.1")]).start(&[]);
    let response = listeners::get(server.address(), "other.example", "/version");
    assert!(response.starts_with("HTTP/1.1 421"), "{response}");
}

#[test]
fn a_store_in_the_default_place_stays_in_use() {
    let dir = tempfile::tempdir().unwrap();
    put(&Launch::revgate(dir.path()).start(&[]), "earlier");
    fs::write(dir.path().join("etcd.yml"), "data-dir: of-file\n").unwrap();
    for launch in [
        Launch::revgate(dir.path()).variables(&[("ETCD_DATA_DIR", "of-variable")]),
        Launch::revgate(dir.path()).variables(&[("ETCD_CONFIG_FILE", "etcd.yml")]),
        Launch::etcd(dir.path()),
    ] {
        let server = launch.start(&[]);
        assert!(has_key(&server, "earlier"));
        assert!(server.output().contains("the store in ./revgate.data stays in use"), "{}", server.output());
    }

    let other = Launch::revgate(dir.path()).start(&["--data-dir", "other"]);
    assert!(!has_key(&other, "earlier"));
    other.stop();
    let (code, _, error) = Launch::revgate(dir.path()).variables(&[("ETCD_DATA_DIR", "other")]).run(&[]);
    assert!(code == 2 && error.contains("both ./revgate.data and other hold a store"), "{error}");

    assert_eq!(Launch::revgate(dir.path()).run(&["snapshot", "restore", "other", "--data-dir", "restored"]).0, 0);
    let (code, _, error) = Launch::etcd(dir.path()).variables(&[("ETCD_DATA_DIR", "restored")]).run(&[]);
    assert!(code == 2 && error.contains("both ./revgate.data and restored hold a store"), "{error}");
}

#[test]
fn a_setting_that_etcd_ignores_beside_a_file_leaves_no_store_behind() {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("etcd.yml"), "max-txn-ops: 5\n").unwrap();
    put(&Launch::etcd(dir.path()).start(&["--config-file=etcd.yml"]), "kept");
    for (variables, flag) in
        [(&[("ETCD_DATA_DIR", "new")][..], "--log-level=info"), (&[], "--data-dir=new"), (&[], "--name=new")]
    {
        let (code, _, error) = Launch::etcd(dir.path()).variables(variables).run(&["--config-file=etcd.yml", flag]);
        assert!(code == 2 && error.contains("etcd uses the store in default.etcd"), "{flag}: {error}");
    }
}

#[test]
fn a_restore_from_a_killed_member_loses_the_writes_in_its_log_only_by_choice() {
    for wal_dir in ["revgate.data/member/wal", "separate"] {
        let dir = tempfile::tempdir().unwrap();
        let revgate = Launch::revgate(dir.path());
        let restore = |flags: &[&str]| revgate.run(&[&["snapshot", "restore", "revgate.data"], flags].concat());
        put(&revgate.start(&["--backend-batch-interval=1h", "--wal-dir", wal_dir]), "only-in-the-log");
        let (code, _, error) = restore(&["--data-dir=refused"]);
        assert!(code == 1 && error.contains("stop it with SIGTERM") && error.contains("--skip-log-check"), "{error}");
        assert!(!dir.path().join("refused").exists());
        assert_eq!(restore(&["--data-dir=lossy", "--skip-log-check"]).0, 0);
        assert!(!has_key(&revgate.start(&["--data-dir=lossy"]), "only-in-the-log"));

        revgate.start(&["--wal-dir", wal_dir]).stop();
        let (code, _, error) = restore(&["--data-dir=complete"]);
        assert_eq!((code, &*error), (0, ""));
        assert!(has_key(&revgate.start(&["--data-dir=complete"]), "only-in-the-log"));

        // Only a separate log can be on a volume that is not mounted.
        fs::rename(dir.path().join(wal_dir), dir.path().join("away")).unwrap();
        let (code, _, error) = restore(&["--data-dir=without-log"]);
        assert_eq!(
            (code, error.contains("mount its volume")),
            if wal_dir == "separate" { (1, true) } else { (0, false) }
        );
    }
}

#[test]
fn under_the_name_etcd_the_program_takes_the_command_line_of_etcd() {
    let dir = tempfile::tempdir().unwrap();
    let etcd = Launch::etcd(dir.path());
    let server = etcd.start(&["-name", "a", "-initial-cluster", "default=http://localhost:2380"]);
    assert!(has_store(&dir.path().join("a.etcd")));
    crate::support::wait_until("etcd's line", ANSWER_MAX, || server.output().find("ready to serve client requests"));

    for flag in ["--version", "-version"] {
        assert!(etcd.run(&[flag]).1.starts_with("etcd Version: 3.7."), "{flag}");
    }
    for flag in ["--help", "-help", "-h"] {
        assert!(etcd.run(&[flag]).1.contains("--listen-client-urls"), "{flag}");
    }
    let (code, _, error) = etcd.run(&["grpc-proxy", "start"]);
    assert!(code == 2 && error.contains("load balancer"), "{error}");
    let warnings = Launch::revgate(dir.path()).run(&["config", "print", "--name", "a"]).2;
    assert!(warnings.contains("a.etcd holds a store, but this member starts empty"), "{warnings}");
}

#[test]
fn discovery_is_refused_only_without_data() {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("v3.yml"), "discovery-config:\n  client:\n    endpoints: ['127.0.0.1:1']\n").unwrap();
    let revgate = Launch::revgate(dir.path());
    let flags = ["--discovery-srv=example.invalid", "--discovery-token=t", "--discovery=x", "--config-file=v3.yml"];
    for flag in flags {
        let (code, _, error) = revgate.run(&[flag]);
        assert!(code == 2 && error.contains("list all members in --initial-cluster"), "{flag}: {error}");
        assert!(!dir.path().join("revgate.data").exists());
    }
    put(&revgate.start(&["--discovery-srv=", "--discovery-fallback=proxy"]), "kept");
    assert!(has_key(&revgate.start(&flags), "kept"));
}

#[test]
fn flags_for_the_first_start_do_not_prevent_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let revgate = Launch::revgate(dir.path());
    let stale = [
        "--initial-cluster=other=http://127.0.0.1:1",
        "--initial-cluster=default=http://127.0.0.1:1",
        "--initial-cluster=x",
    ];
    for flag in stale {
        assert_eq!(revgate.run(&[flag]).0, 2, "{flag}");
    }
    put(&revgate.start(&[]), "kept");
    for flag in stale {
        assert!(has_key(&revgate.start(&[flag, "--listen-peer-urls=http://127.0.0.1:0"]), "kept"), "{flag}");
    }
}

#[test]
fn reports_the_start_and_the_stop_to_systemd() {
    use std::os::linux::net::SocketAddrExt as _;

    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("notify").display().to_string();
    for (address, variable) in
        [(SocketAddr::from_pathname(&path), path.clone()), (SocketAddr::from_abstract_name(&path), format!("@{path}"))]
    {
        let manager = UnixDatagram::bind_addr(&address.unwrap()).unwrap();
        manager.set_read_timeout(Some(ANSWER_MAX)).unwrap();
        let next = || {
            let mut message = [0; 64];
            let length = manager.recv(&mut message).unwrap();
            String::from_utf8_lossy(&message[..length]).into_owned()
        };
        let server = Launch::revgate(dir.path()).variables(&[("NOTIFY_SOCKET", &variable)]).start(&[]);
        assert_eq!(next(), "READY=1");
        server.terminate();
        assert_eq!(next(), "STOPPING=1");
        assert!(server.wait().success());
    }
}
