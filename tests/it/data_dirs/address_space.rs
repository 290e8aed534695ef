//! Tests of a member whose address space is limited.

use std::{fs, os::unix::fs::PermissionsExt as _, path::Path, process::Command};

use super::{key_count, put};
use crate::support::{ANSWER_MAX, Server, is_omitted, reserve_port, wait_until};

/// Starts a member with 1 GiB of address space.
fn start(dir: &Path) -> Server {
    let (source, program) = (dir.join("limited.txt"), dir.join("limited"));
    let script = format!("#!/bin/sh\nulimit -v 1048576 && exec '{}' \"$@\"\n", env!("CARGO_BIN_EXE_revgate"));
    fs::write(&source, script).unwrap();
    // A child of another test could inherit a descriptor of this process, and a file that is open for writing cannot run.
    assert!(Command::new("cp").args([&source, &program]).status().unwrap().success());
    fs::set_permissions(&program, fs::Permissions::from_mode(0o700)).unwrap();
    let port = reserve_port(([127, 0, 0, 1], 0).into());
    let mut server = Server::spawn_at(Some(program.into()), &dir.join("data"), port.local_addr().unwrap(), &[], &[]);
    wait_until("a live member", ANSWER_MAX, || {
        assert!(server.is_alive(), "the member has ended");
        server.client().get("/livez").ok().filter(|response| response.status == 200)
    });
    server
}

#[test]
fn a_member_starts_with_a_smaller_map() {
    if is_omitted() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let server = start(dir.path());
    put(&server, "key");
    assert_eq!(key_count(&server), 1);
    wait_until("a warning", ANSWER_MAX, || server.output().find("address space is short"));
    assert!(server.output().contains("268435456"), "{}", server.output());
}

#[test]
#[ignore = "writes 256 MiB: .ci/run full_disk"]
fn a_full_map_refuses_writes_like_a_full_disk() {
    if is_omitted() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let server = start(dir.path());
    let (mut client, value) = (server.client(), vec![b'v'; 1 << 20]);
    let mut responses =
        (0..300).map(|number| (number, client.request("PUT", &format!("/kv/{number}"), &value).unwrap()));
    let (acknowledged, refusal) = responses.find(|(_, response)| response.status >= 300).unwrap();
    assert!(refusal.status == 507 && refusal.text().contains("more address space"), "{}", refusal.text());
    assert!(acknowledged > 128, "{acknowledged}");
    server.kill();
    assert_eq!(key_count(&start(dir.path())), acknowledged);
}
