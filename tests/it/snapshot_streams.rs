//! Tests of snapshots that are compressed, or that pass through standard input and output.

use std::{
    fs,
    io::Write as _,
    path::Path,
    process::{Command, Output, Stdio},
};

use serde_json::json;

use crate::support::{Server, base64, is_omitted};

/// Runs a command in `dir`, which is also its temporary directory. Its standard input is the file `input`.
fn run(dir: &Path, line: &str, input: Option<&str>) -> (i32, Vec<u8>, String) {
    let stdin = input.map_or_else(Stdio::null, |name| fs::File::open(dir.join(name)).unwrap().into());
    crate::support::watchdog::arm();
    let mut command = Command::new(env!("CARGO_BIN_EXE_revgate"));
    command.args(line.split(' ')).current_dir(dir).env("TMPDIR", dir).stdin(stdin);
    let Output { status, stdout, stderr } = command.output().unwrap();
    (status.code().unwrap(), stdout, String::from_utf8(stderr).unwrap())
}

fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(bytes).unwrap();
    encoder.finish().unwrap()
}

#[test]
fn compressed_and_piped_snapshots_equal_plain_ones() {
    if is_omitted() {
        return;
    }
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path();
    let server = Server::start(&dir.join("data"));
    server.client().call("/v3/kv/put", &json!({"key": base64("a"), "value": base64("kept")}));
    let save = |name: &str| run(dir, &format!("--endpoints HTTP://{} snapshot save {name}", server.address()), None);
    let (code, plain, message) = save("-");
    assert!(code == 0 && message.starts_with("saved to standard output: "), "{message}");
    fs::write(dir.join("plain"), &plain).unwrap();
    for (name, magic) in [("s.gz", [0x1f, 0x8b]), ("s.zst", [0x28, 0xb5])] {
        assert_eq!(save(name).0, 0);
        assert_eq!(fs::read(dir.join(name)).unwrap()[..2], magic);
    }
    fs::write(dir.join("joined"), [gzip(&plain[..5000]), gzip(&plain[5000..])].concat()).unwrap();

    let status = run(dir, "snapshot status --json plain", None);
    assert_eq!(serde_json::from_slice::<serde_json::Value>(&status.1).unwrap()["hasSha256"], true);
    for name in ["plain", "s.gz", "s.zst", "joined"] {
        for (argument, input) in [(name, None), ("-", Some(name))] {
            assert_eq!(run(dir, &format!("snapshot status --json {argument}"), input), status, "{name}");
            for command in ["check", "inspect"] {
                assert_eq!(run(dir, &format!("{command} {argument}"), input).0, 0, "{command} {name}");
            }
        }
    }
    assert_eq!(run(dir, "snapshot restore - --data-dir new/restored", Some("s.zst")).0, 0);
    let restored = Server::start(&dir.join("new/restored"));
    assert_eq!(restored.client().call("/v3/kv/range", &json!({"key": base64("a")}))["kvs"][0]["value"], base64("kept"));
    let mut names: Vec<_> = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().file_name()).collect();
    names.sort_unstable();
    assert_eq!(names, ["data", "joined", "new", "plain", "s.gz", "s.zst"]);
}

#[test]
fn errors_name_the_format_of_an_unusable_input() {
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path();
    let (gz, zst) = (gzip(&[0; 8192]), zstd::encode_all(&[0; 8192][..], 0).unwrap());
    let tar = [&[b'a'; 257][..], b"ustar", &[0; 250]].concat();
    for (bytes, code, expected) in [
        (&gz[..gz.len() - 4], 1, "standard input is incomplete or damaged: gzip cannot decompress it"),
        (&zst[..zst.len() - 2], 1, "standard input is incomplete or damaged: zstd cannot decompress it"),
        (&gzip(&tar), 2, "standard input is packed with tar: unpack it first"),
        (b"\xfd7zXZ\0", 2, "standard input is packed with xz: unpack it first"),
        (b"", 1, "standard input is empty"),
    ] {
        fs::write(dir.join("input"), bytes).unwrap();
        let (found, _, error) = run(dir, "check -", Some("input"));
        assert!(found == code && error.contains(expected), "{expected}: {found} {error}");
        assert_eq!(run(dir, "snapshot restore input --data-dir restored", None).0, 1);
        assert!(!dir.join("restored").exists());
    }
}
