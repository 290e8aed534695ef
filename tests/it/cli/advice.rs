//! The commands in messages can be pasted into a shell: they reach the same names on the same member.

use std::{
    ffi::OsStr,
    os::unix::ffi::OsStrExt as _,
    process::{Command, Output},
};

use super::{command, exec::server, revgate, run};
use crate::support::{Server, is_omitted};

const NAMES: [&str; 10] = ["old shop", "it's", "\"a\"", "$HOME", "`id`", "*", "~", "-r", "a\\b;#", "ü ß"];

/// Returns the command at the end of the messages of another command.
pub(super) fn advice_of(command: &mut Command) -> Option<String> {
    let messages = String::from_utf8(command.output().unwrap().stderr).unwrap();
    Some(messages[messages.rfind("revgate ")?..].trim_end().to_owned())
}

/// Runs a command that must succeed in a shell whose variables select `server`. Returns its output.
pub(super) fn paste(server: &Server, line: &str) -> String {
    let (mut shell, dir) = (command("sh", server), tempfile::tempdir().unwrap());
    std::fs::write(dir.path().join("matched by a star"), "").unwrap();
    shell.env("PROGRAM", env!("CARGO_BIN_EXE_revgate")).current_dir(dir.path());
    let output = shell.arg("-c").arg(format!("revgate() {{ \"$PROGRAM\" \"$@\"; }}; {line}")).output().unwrap();
    let Output { status, stdout, stderr } = output;
    assert!(status.success(), "{line}: {}", String::from_utf8_lossy(&stderr));
    String::from_utf8(stdout).unwrap()
}

#[test]
fn advice_means_the_name_that_the_user_gave() {
    let (_dir, server) = server();
    run(&server, &["put", "shop/key", "kept"]);
    for name in NAMES {
        let (folder, key) = (format!("{name}/"), format!("{name}/key"));
        run(&server, &["put", "--", &key, "value"]);
        let follow = |args: &[&str]| paste(&server, &advice_of(&mut revgate(&server, args)).unwrap());
        assert_eq!(follow(&["get", "--", name]), format!("{key}\n"));
        assert!(follow(&["put", "--if-revision=1", "--", &key, "other"]).contains("/key"));
        if !is_omitted() {
            assert!(follow(&["log", "--", name]).contains("/key"));
            assert!(follow(&["du", "--", &key]).contains("/key"));
        }
        assert_eq!(follow(&["del", "--", &folder]), "1\n");
        assert_eq!(run(&server, &["ls", "-R"]), b"shop/key\n", "{name}");
    }
}

#[test]
fn a_name_that_cannot_be_pasted_gets_no_command() {
    let (_dir, server) = server();
    for folder in [&b"a\nb/"[..], b"\xff/", b"\x1b[2J/", "a\u{202e}/".as_bytes()] {
        assert_eq!(advice_of(&mut revgate(&server, &["del".as_ref(), OsStr::from_bytes(folder)])), None);
    }
}

#[test]
fn advice_reaches_the_member_of_the_options_and_has_no_password() {
    let ((_usual_dir, usual), (_other_dir, other)) = (server(), server());
    for server in [&usual, &other] {
        run(server, &["put", "app/key", "value"]);
    }
    other.client().enable_auth("sesame");
    let url = format!("http://{}", other.address());
    let advice =
        advice_of(&mut revgate(&usual, &["--endpoint", &url, "del", "app/", "--user", "root:sesame"])).unwrap();
    assert_eq!(advice, format!("revgate del -r --endpoint {url} --user root app/"));
    assert_eq!(paste(&usual, &format!("{advice} --password sesame")), "1\n");
    assert_eq!(run(&usual, &["ls", "-R"]), b"app/key\n");
}
