//! Text from the store or the member never controls a terminal.

use std::process::Command;

use serde_json::{Value, json};

use super::{command, exec::server, mock::Mock, run};
use crate::support::Server;

/// Text with C0, DEL, C1 and direction characters.
const HOSTILE: &str = "a\x1b]0;x\x07\r\x7f\u{9b}\u{202e}\u{2066}\u{61c}z";

/// Returns a command that runs `revgate` with a terminal as its output. The arguments are shell syntax.
fn with_terminal(server: &Server, args: &str) -> Command {
    let mut script = command("script", server);
    script.env("PROGRAM", env!("CARGO_BIN_EXE_revgate")).env("HOSTILE", HOSTILE).env("SHELL", "/bin/sh");
    script.args(["-qc", &format!("\"$PROGRAM\" {args} </dev/null"), "/dev/null"]);
    script
}

/// Returns the text that reaches the terminal, and checks that it contains [`HOSTILE`] only in an escaped form.
fn screen(server: &Server, args: &str) -> String {
    let text = String::from_utf8(with_terminal(server, args).output().unwrap().stdout).unwrap().replace("\r\n", "\n");
    let is_raw = |character: char| !character.is_ascii_graphic() && HOSTILE.contains(character);
    assert!(text.contains("]0;x") && !text.contains(is_raw), "{args}: {text:?}");
    text
}

#[test]
fn stored_text_is_escaped_only_on_a_terminal() {
    let (_dir, server) = server();
    let value = format!("{HOSTILE}\n\tsecond\n");
    run(&server, &["put", HOSTILE, HOSTILE]);
    let lease = String::from_utf8(run(&server, &["lease", "add", "10m"])).unwrap();
    run(&server, &["put", HOSTILE, &value, "--lease", lease.trim()]);
    run(&server, &["user", "add", &format!("{HOSTILE}\n"), "--no-password"]);
    run(&server, &["role", "add", HOSTILE]);
    run(&server, &["role", "grant", HOSTILE, "read", HOSTILE]);
    for args in [
        "get -l ''",
        "ls",
        "ls -l",
        "ls --tree",
        "ls --json",
        r#"history "$HOSTILE""#,
        r#"history "$HOSTILE" --json"#,
        r#"get "$HOSTILE"x"#,
        r#"log "$HOSTILE""#,
        "export ''",
        "diff '' --revision 1",
        "revert '' --all-keys --revision 1 --dry-run",
        "role ls",
        r#"role ls "$HOSTILE""#,
        "user ls --json",
        &format!("lease ls {}", lease.trim()),
    ] {
        screen(&server, args);
    }
    let escaped = r"a\x1b]0;x\x07\r\x7f\xc2\x9b\xe2\x80\xae\xe2\x81\xa6\xd8\x9cz";
    assert_eq!(screen(&server, "get ''"), format!("{escaped}\n\tsecond\n"));
    assert_eq!(screen(&server, "user ls"), format!("{escaped}\\n\n"));
    let entry: Value = serde_json::from_str(&screen(&server, "get --json ''")).unwrap();
    assert_eq!((&entry["key"], &entry["value"]), (&json!(HOSTILE), &json!(value)));

    assert_eq!(run(&server, &["get", HOSTILE]), value.as_bytes());
    assert_eq!(run(&server, &["ls"]), format!("{HOSTILE}\n").as_bytes());
    assert_eq!(run(&server, &["role", "ls"]), format!("{HOSTILE}\n").as_bytes());
}

#[test]
fn text_of_the_member_is_escaped() {
    let (_dir, server) = server();
    let report = json!({ "verdict": HOSTILE, "findings": [] });
    let status = json!({
        "verdict": HOSTILE, "findings": [], "cluster_id": "1", "leader": HOSTILE, "has_quorum": true, "voters": 1,
        "healthy_voters": 1, "failures_tolerated": 0,
        "members": [{ "name": HOSTILE, "role": "leader", "state": "healthy", "alarms": [] }],
    });
    let event = json!({ "kv": { "key": crate::support::base64(HOSTILE), "value": "mw==" } });
    let canceled = json!({ "result": { "canceled": true, "cancel_reason": HOSTILE } });
    for (args, responses) in [
        ("get a", vec![(400, json!({ "message": HOSTILE }).to_string())]),
        (
            "member ls",
            vec![(200, json!({ "header": {}, "members": [{ "name": HOSTILE, "peerURLs": [HOSTILE] }] }).to_string())],
        ),
        ("watch a", vec![(200, format!("{}\n{canceled}", json!({ "result": { "events": [event] } })))]),
        ("status", vec![(200, status.to_string())]),
        ("doctor", vec![(200, String::new()), (200, report.to_string())]),
        ("doctor --json", vec![(200, String::new()), (200, report.to_string())]),
    ] {
        let member = Mock::start(responses);
        screen(&server, &format!("{args} --endpoint {}", member.url));
    }
}
