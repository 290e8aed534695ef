//! Tests of `--decode` and `--show-secrets`.

use std::{
    io::{BufRead as _, BufReader},
    process::Stdio,
};

use serde_json::Value;

use super::{exec::server, revgate, run, text};
use crate::{
    decode::{DAMAGED, ENCRYPTED, compressed, deployment, put, secret},
    support::base64,
};

#[test]
fn commands_show_objects_and_their_changed_fields() {
    let (_dir, server) = server();
    put(&server, "web", &deployment(3));
    put(&server, "web", &deployment(5));
    assert_eq!(run(&server, &["get", "web"]), deployment(5));
    let yaml = text(&server, "get web --decode");
    assert!(yaml.contains("\n  replicas: 5\n") && !yaml.contains("managedFields"), "{yaml}");
    let json = |line: &str| serde_json::from_str::<Value>(text(&server, line).lines().last().unwrap()).unwrap();
    let object = json("get web --decode --json");
    assert_eq!(object["spec"]["replicas"], 5);
    assert_eq!(json("history web --decode --json")["object"], object);
    assert_eq!(json("log web --decode --json")["object"], object);
    assert_eq!(json("diff web --revision 2 --decode --json")["new"]["object"], object);
    for line in ["history web --decode", "diff web --revision 2 --decode"] {
        let output = text(&server, line);
        assert!(output.ends_with("web  by kubectl\n  spec.replicas: 3 → 5\n"), "{output}");
    }
    assert!(text(&server, "log web --decode").contains("\n    replicas: 5\n"));

    let args = ["watch", "web", "--initial", "--decode"];
    let mut watch = revgate(&server, &args).stdout(Stdio::piped()).spawn().unwrap();
    let mut line = String::new();
    let read = BufReader::new(watch.stdout.take().unwrap()).read_line(&mut line);
    watch.kill().unwrap();
    watch.wait().unwrap();
    assert!(read.is_ok() && line.ends_with("3  put  web  by kubectl\n"), "{line}");
}

#[test]
fn a_changed_secret_is_named_but_not_revealed() {
    let (_dir, server) = server();
    put(&server, "s", &secret("hunter1"));
    put(&server, "s", &compressed(&secret("hunter2")));
    for line in ["get s --decode", "get s --decode --json", "log s --decode"] {
        assert!(text(&server, line).contains("(hidden, 7 bytes)"), "{line}");
    }
    for line in ["history s --decode", "diff s --revision 2 --decode"] {
        let output = text(&server, line);
        assert!(output.ends_with("  data.password: changed (hidden, 7 bytes)\n"), "{output}");
        assert!(!output.contains("hunter") && !output.contains(&base64("hunter")), "{output}");
        assert!(text(&server, &format!("{line} --show-secrets")).contains(&base64("hunter2")));
    }
    assert_eq!(revgate(&server, &["get", "s", "--show-secrets"]).output().unwrap().status.code(), Some(2));
}

#[test]
fn a_damaged_value_does_not_end_a_listing() {
    let (_dir, server) = server();
    put(&server, "r/a", DAMAGED);
    put(&server, "r/b", ENCRYPTED);
    let output = revgate(&server, &["get", "r/", "--decode"]).output().unwrap();
    assert_eq!(output.status.code(), Some(1));
    assert_eq!(output.stdout, b"--- # r/a\n--- # r/b\n(encrypted with aescbc, 25 bytes)\n");
    assert!(String::from_utf8_lossy(&output.stderr).contains("r/a cannot be decoded: "));
}
