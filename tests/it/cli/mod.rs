//! Tests of the client commands with real servers. They also pass against etcd, see `.ci/suites/etcd/cli_on_etcd.sh`.

mod advice;
mod atomic;
mod backup;
mod connection;
mod decode;
mod exec;
mod gateway;
mod golden;
mod large;
mod mock;
mod names;
mod options;
mod proxy;
mod reload_process;
mod repeats;
mod surroundings;
mod sync;
mod terminal;
mod undo;
mod usage;
mod watch;

use std::{
    ffi::OsStr,
    process::{Command, Output, Stdio},
};

use crate::support::Server;

/// Returns a command that connects to `server`, and does not inherit other settings of revgate or etcdctl.
fn command(program: &str, server: &Server) -> Command {
    let mut command = Command::new(program);
    for (name, _) in std::env::vars_os() {
        let name = name.to_string_lossy();
        if name.starts_with("REVGATE_") || name.starts_with("ETCDCTL_") {
            command.env_remove(&*name);
        }
    }
    command.env("REVGATE_ENDPOINT", format!("http://{}", server.address())).stdin(Stdio::null());
    command
}

/// Returns a client command. Its standard input is empty.
fn revgate(server: &Server, args: &[impl AsRef<OsStr>]) -> Command {
    let mut command = command(env!("CARGO_BIN_EXE_revgate"), server);
    command.args(args);
    command
}

/// Runs a client command that must succeed. Returns its output.
fn run(server: &Server, args: &[impl AsRef<OsStr>]) -> Vec<u8> {
    let mut command = revgate(server, args);
    let Output { status, stdout, stderr } = command.output().unwrap();
    assert!(status.success(), "{command:?}: {status} {}", String::from_utf8_lossy(&stderr));
    stdout
}

/// Like [`run`], for arguments that are separated by spaces, and output that is text.
fn text(server: &Server, line: &str) -> String {
    String::from_utf8(run(server, &Vec::from_iter(line.split(' ')))).unwrap()
}
