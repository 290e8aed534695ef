//! Names and values with any bytes survive every command.

use std::{
    ffi::{OsStr, OsString},
    fs::{self, File},
    os::unix::ffi::{OsStrExt as _, OsStringExt as _},
};

use proptest::{prelude::*, test_runner::RngSeed};
use rustix::process::Signal;
use serde_json::{Value, json};

use super::{
    exec::{Running, server},
    revgate, run,
};
use crate::support::{Server, base64};

/// Returns a strategy for names of any bytes except zero, which arguments cannot contain. No name ends in a slash,
/// because that would denote a folder.
fn name() -> impl Strategy<Value = Vec<u8>> {
    let special =
        prop::sample::select(vec![&b" "[..], b"-", b"--", b"/", b"//", b"\n", b"\xff", b"'", b"%2F", "ü".as_bytes()]);
    let part = prop_oneof![special.prop_map(<[u8]>::to_vec), prop::collection::vec(1_u8.., 1..4)];
    prop::collection::vec(part, 1..6)
        .prop_map(|parts| parts.concat())
        .prop_filter("a key", |name| !name.ends_with(b"/"))
}

#[test]
#[ignore = "takes several seconds: .ci/run long_tests"]
fn names_with_any_bytes_survive_all_commands() {
    let dir = tempfile::tempdir().unwrap();
    let server = Server::start(dir.path());
    proptest!(ProptestConfig { cases: 48, failure_persistence: None, ..ProptestConfig::default() }, |(name in name())| {
        let arg = |bytes: &[u8]| OsString::from_vec(bytes.to_vec());
        let command = |command: &str, args: &[&[u8]]| {
            let args: Vec<OsString> = args.iter().map(|bytes| arg(bytes)).collect();
            run(&server, &[&[OsStr::new(command).to_owned(), "--".into()], &args[..]].concat())
        };
        command("put", &[&name, &name]);
        prop_assert_eq!(&command("get", &[&name]), &name);
        let line = [&name[..], b"\n"].concat();
        let folder = &name[..name.iter().rposition(|byte| *byte == b'/').map_or(0, |slash| slash + 1)];
        let listed = if folder.is_empty() { run(&server, &["ls"]) } else { command("ls", &[folder]) };
        prop_assert_eq!(&listed, &line);
        prop_assert_eq!(run(&server, &[OsStr::new("ls"), OsStr::new("-R")]), line);
        prop_assert_eq!(command("del", &[&name]), b"1\n");
        prop_assert!(!OsStr::from_bytes(&name).is_empty() && run(&server, &["ls"]).is_empty());
    });
}

/// Returns a strategy for bytes that are often text, and often differ only in characters that need an escape.
fn bytes() -> impl Strategy<Value = Vec<u8>> {
    let text =
        ["a", "\\", "\\xff", "\n", "\r\n", "\0", "\x1b", " ", "\"", "\u{feff}", "\u{fffd}", "\u{202e}", "\u{9b}"];
    let text = prop::sample::select(text.to_vec()).prop_map(|text| text.as_bytes().to_vec());
    let part = prop_oneof![4 => text, 1 => prop::collection::vec(any::<u8>(), 1..3)];
    prop::collection::vec(part, 0..6).prop_map(|parts| parts.concat())
}

/// Checks that a field of a JSON line contains exactly these bytes, as text or as base64.
fn assert_field(line: &str, field: &str, bytes: &[u8]) {
    let object: Value = serde_json::from_str(line).unwrap();
    let expected = str::from_utf8(bytes).map_or((Value::Null, json!(base64(bytes))), |text| (json!(text), Value::Null));
    assert_eq!((object[field].clone(), object[format!("{field}64")].clone()), expected, "{line}");
}

/// Returns the bytes of a text with escapes.
fn unescaped(text: &str) -> Vec<u8> {
    let Some((before, after)) = text.split_once('\\') else { return text.into() };
    let (byte, rest) = match after.split_at(1) {
        ("x", rest) => (u8::from_str_radix(&rest[..2], 16).unwrap(), &rest[2..]),
        (letter, rest) => (b"\n\r\t\\"[r"nrt\".find(letter).unwrap()], rest),
    };
    [before.as_bytes(), &[byte], &unescaped(rest)].concat()
}

#[test]
fn any_bytes_survive_every_format() {
    let (dir, server) = server();
    let file = dir.path().join("value");
    let config = ProptestConfig {
        cases: 12,
        rng_seed: RngSeed::Fixed(1),
        failure_persistence: None,
        max_shrink_iters: 20,
        ..ProptestConfig::default()
    };
    proptest!(config, |(name in prop_oneof![name(), bytes()], value in bytes())| {
        // An argument cannot contain a zero byte, so such keys are written with the API and read through their folder.
        let key = [b"f/", &name[..], b"."].concat();
        let argument = (!key.contains(&0)).then(|| OsStr::from_bytes(&key));
        let text = |args: &[&str], name: &OsStr| {
            let args: Vec<&OsStr> = args.iter().map(OsStr::new).chain([name]).collect();
            String::from_utf8(run(&server, &args)).unwrap().strip_suffix('\n').unwrap().to_owned()
        };
        let folder = OsStr::new("f/");
        if let Some(key) = argument {
            fs::write(&file, &value).unwrap();
            let put = revgate(&server, &[OsStr::new("put"), key]).stdin(File::open(&file).unwrap()).status();
            prop_assert!(put.unwrap().success());
        } else {
            server.client().call("/v3/kv/put", &json!({ "key": base64(&key), "value": base64(&value) }));
        }
        let target = argument.unwrap_or(folder);
        prop_assert_eq!(&run(&server, &[OsStr::new("get"), target]), &value);
        prop_assert_eq!(run(&server, &["ls", "-R", "--stale"]), [&key[..], b"\n"].concat());
        let long = text(&["ls", "-lR"], folder);
        prop_assert_eq!(&unescaped(long.splitn(5, "  ").last().unwrap()), &key);

        let watched = |format: &[&str]| {
            let mut watch = Running::start(revgate(&server, &[&["watch", "f/", "--initial"], format].concat()));
            let line = watch.line();
            watch.send(Signal::KILL);
            watch.wait();
            line
        };
        let size = if str::from_utf8(&value).is_ok() { String::new() } else { format!(" ({} bytes)", value.len()) };
        let change = [b"  put  ", &key[..], b"  ", &value, size.as_bytes()].concat();
        prop_assert!(unescaped(&watched(&[])).ends_with(&change));
        let mut lines =
            vec![text(&["get", "--json"], target), text(&["ls", "-lR", "--json"], folder), watched(&["--json"])];
        if let Some(name) = argument {
            lines.push(text(&["history", "--json"], name).lines().last().unwrap().to_owned());
            let history = text(&["history"], name);
            let first_line = unescaped(history.split('\n').next().unwrap().splitn(3, "  ").last().unwrap());
            prop_assert!(first_line.starts_with(&key));
        }
        for line in &lines {
            assert_field(line, "key", &key);
            assert_field(line, "value", &value);
        }
        prop_assert_eq!(text(&["del", "-r"], target), "1");
        prop_assert_eq!(run(&server, &["ls"]), b"");
    });
}
