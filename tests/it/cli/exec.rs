//! `revgate exec`: the program never runs longer than its lock is held.

use std::{
    fs,
    io::{BufRead, BufReader, Lines},
    path::Path,
    process::{Child, ChildStdout, Command, ExitStatus, Stdio},
    time::Duration,
};

use rustix::process::{Pid, Signal, kill_process, test_kill_process};
use serde_json::json;
use tempfile::TempDir;

use super::{command, proxy::Proxy, revgate, run};
use crate::support::{ANSWER_MAX, Server, base64, wait_until};

/// A program that prints its process ID, and ends after SIGTERM.
const ENDS_AFTER_SIGTERM: &str = "trap 'echo stopped; exit 0' TERM; echo $$; while :; do sleep 0.05; done";
/// A program that ignores SIGTERM.
const IGNORES_SIGTERM: &str = "trap '' TERM; echo $$; while :; do sleep 0.05; done";

/// A program with a child process in another session, as coreutils' `timeout` or a daemon would start it. Both print
/// their process IDs.
const HAS_A_CHILD: &str = "trap 'exit 0' TERM; setsid sh -c 'trap \"\" TERM; echo $$; while :; do sleep 0.05; done' & \
                           echo $$; while :; do sleep 0.05; done";

/// A running client command. The tests avoid SIGHUP and SIGINT, which are ignored if the tests run in the background.
pub(super) struct Running {
    child: Child,
    lines: Lines<BufReader<ChildStdout>>,
}

impl Running {
    pub(super) fn start(mut command: Command) -> Running {
        let mut child = command.stdout(Stdio::piped()).spawn().unwrap();
        let lines = BufReader::new(child.stdout.take().unwrap()).lines();
        Running { child, lines }
    }

    /// Runs a shell script with a lock.
    fn script(server: &Server, options: &[&str], script: &str) -> Running {
        Running::start(revgate(server, &[&["exec"], options, &["--", "sh", "-c", script]].concat()))
    }

    pub(super) fn line(&mut self) -> String {
        self.lines.next().expect("one more line").unwrap()
    }

    /// Returns the process ID that the program prints first.
    pub(super) fn program(&mut self) -> Pid {
        Pid::from_raw(self.line().parse().unwrap()).unwrap()
    }

    pub(super) fn send(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.child), signal).unwrap();
    }

    pub(super) fn wait(mut self) -> ExitStatus {
        wait_until("the end of the command", ANSWER_MAX * 2, || self.child.try_wait().unwrap())
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

pub(super) fn server() -> (TempDir, Server) {
    let dir = tempfile::tempdir().unwrap();
    let server = Server::start(&dir.path().join("data"));
    (dir, server)
}

pub(super) fn is_alive(pid: Pid) -> bool {
    test_kill_process(pid).is_ok()
}

pub(super) fn wait_for_queue(server: &Server, length: usize) {
    wait_until("clients in the queue", ANSWER_MAX, || {
        let keys = run(server, &["ls", "-R"]);
        (keys.split(|byte| *byte == b'\n').filter(|line| line.starts_with(b"backup/")).count() == length).then_some(())
    });
}

#[test]
fn exits_with_the_code_of_the_program_and_releases_the_lock() {
    let (_dir, server) = server();
    run(&server, &["put", "app/db/host", "db-1"]);
    let script = r#"echo "$DB_HOST $(revgate get "$REVGATE_LOCK_KEY" --json | grep -c "\"created\":$REVGATE_LOCK_REVISION,")"; exit 7"#;
    let script = script.replace("revgate", env!("CARGO_BIN_EXE_revgate"));
    let mut exec = Running::script(&server, &["--lock", "backup", "--env", "app/"], &script);
    assert_eq!(exec.line(), "db-1 1");
    assert_eq!(exec.wait().code(), Some(7));
    assert_eq!(run(&server, &["ls"]), b"app/\n");
    let killed = Running::script(&server, &["--lock", "backup"], "kill -KILL $$");
    assert_eq!(killed.wait().code(), Some(128 + 9));
    let missing = Running::start(revgate(&server, &["exec", "--lock", "backup", "--", "/no/such/program"]));
    assert_eq!(missing.wait().code(), Some(127));
    let without_lock = Running::script(&server, &["--env", "app/"], r#"test "$DB_HOST" = db-1 && exit 3"#);
    assert_eq!(without_lock.wait().code(), Some(3));
}

#[test]
fn clients_get_the_lock_in_order() {
    let (_dir, server) = server();
    let mut first = Running::script(&server, &["--lock", "backup"], ENDS_AFTER_SIGTERM);
    first.program();
    let output = revgate(&server, &["exec", "--lock", "backup", "--wait", "0", "--", "true"]).output().unwrap();
    let error = String::from_utf8(output.stderr).unwrap();
    assert!(output.status.code() == Some(1) && error.contains("backup was not acquired in time"), "{error}");

    let interrupted = Running::script(&server, &["--lock", "backup"], "echo never");
    wait_for_queue(&server, 2);
    let mut second = Running::start(revgate(&server, &["lock", "backup"]));
    wait_for_queue(&server, 3);
    interrupted.send(Signal::TERM);
    assert_eq!(interrupted.wait().code(), Some(1));
    wait_for_queue(&server, 2);
    let locks = String::from_utf8(run(&server, &["locks"])).unwrap();
    assert!(locks.ends_with("  backup\n") && locks.split_whitespace().nth(1) == Some("1"), "{locks}");

    first.send(Signal::TERM);
    assert_eq!((first.line(), first.wait().code()), ("stopped".to_owned(), Some(0)));
    assert!(second.line().starts_with("backup/"));
    second.send(Signal::TERM);
    assert_eq!(second.wait().code(), Some(0));
    assert_eq!(run(&server, &["ls"]), b"");
}

#[test]
fn signals_reach_the_program() {
    let (_dir, server) = server();
    let script = "trap 'echo usr1' USR1; trap 'echo usr2; exit 5' USR2; echo $$; while :; do sleep 0.05; done";
    let mut exec = Running::script(&server, &["--leader", "backup"], script);
    exec.program();
    exec.send(Signal::USR1);
    assert_eq!(exec.line(), "usr1");
    exec.send(Signal::USR2);
    assert_eq!((exec.line(), exec.wait().code()), ("usr2".to_owned(), Some(5)));
}

#[test]
#[ignore = "takes several seconds: .ci/run long_tests"]
fn no_process_of_the_program_runs_longer_than_exec() {
    let (_dir, server) = server();
    let start = || {
        let mut exec = Running::script(&server, &["--lock", "backup", "--ttl", "2s"], HAS_A_CHILD);
        let programs = [exec.program(), exec.program()];
        (exec, programs)
    };
    let (exec, programs) = start();
    exec.send(Signal::KILL);
    let are_ended = || (!programs.into_iter().any(is_alive)).then_some(());
    wait_until("the end of the program", ANSWER_MAX, are_ended);

    let (exec, programs) = start();
    run(&server, &["del", "-r", "backup/"]);
    assert_eq!((exec.wait().code(), programs.map(is_alive)), (Some(1), [false; 2]));

    let (exec, programs) = start();
    exec.send(Signal::TERM);
    assert_eq!((exec.wait().code(), programs.map(is_alive)), (Some(0), [false; 2]));
}

#[test]
fn the_program_can_be_paused() {
    let (_dir, server) = server();
    // The shell replaces itself with `sleep`. A shell that is paused while it starts a program would not have the state
    // "stopped".
    let mut exec = Running::script(&server, &["--lock", "backup", "--ttl", "60s"], "echo $$; exec sleep 60");
    let program = exec.program();
    let wait_for = |is_paused: bool| {
        wait_until("a change of the program's state", ANSWER_MAX, || {
            let status = fs::read_to_string(format!("/proc/{program}/status")).unwrap();
            (status.contains("T (stopped)") == is_paused).then_some(())
        });
    };
    exec.send(Signal::TSTP);
    wait_for(true);
    exec.send(Signal::CONT);
    wait_for(false);
    exec.send(Signal::TERM);
    assert_eq!(exec.wait().code(), Some(128 + Signal::TERM.as_raw()));
}

#[test]
fn nohup_also_applies_to_the_program() {
    let (_dir, server) = server();
    let script = "trap 'echo usr1; exit 0' USR1; echo $$; while :; do sleep 0.05; done";
    let exec = ["exec", "--lock", "backup", "--", "sh", "-c", script];
    let mut nohup = command("sh", &server);
    nohup.args(["-c", r#"trap '' HUP; exec "$@""#, "sh", env!("CARGO_BIN_EXE_revgate")]).args(exec);
    let mut exec = Running::start(nohup);
    exec.program();
    exec.send(Signal::HUP);
    exec.send(Signal::USR1);
    assert_eq!((exec.line(), exec.wait().code()), ("usr1".to_owned(), Some(0)));
}

/// The next client gets the lock as soon as the lease has expired. At that time, a program that ignores SIGTERM must
/// have ended, with its child processes.
#[test]
#[ignore = "takes several seconds: .ci/run long_tests"]
fn the_program_is_killed_before_another_client_gets_the_lock() {
    let (dir, server) = server();
    let proxy = Proxy::start(&server, Duration::ZERO);
    let endpoint = format!("http://{}", proxy.address);
    let script = format!("trap '' TERM; (echo $$; while :; do sleep 0.05; done) & {IGNORES_SIGTERM}");
    let options = ["--lock", "backup", "--ttl", "6s", "--endpoint", &endpoint];
    let mut first = Running::script(&server, &options, &script);
    let programs = [first.program(), first.program()];
    fs::write(dir.path().join("pid"), programs[0].as_raw_nonzero().to_string()).unwrap();

    let check = format!("kill -0 $(cat {}) && echo overlap || echo alone", dir.path().join("pid").display());
    let mut second = Running::script(&server, &["--lock", "backup"], &check);
    wait_for_queue(&server, 2);
    proxy.stop();
    assert_eq!(second.line(), "alone");
    assert_eq!((first.wait().code(), second.wait().code()), (Some(1), Some(0)));
    assert!(!programs.into_iter().any(is_alive));
}

#[test]
#[ignore = "takes several seconds: .ci/run long_tests"]
fn the_program_can_clean_up_if_the_member_is_stopped_or_killed() {
    for signal in [Signal::STOP, Signal::KILL] {
        let (_dir, server) = server();
        let mut exec = Running::script(&server, &["--lock", "backup", "--ttl", "4s"], ENDS_AFTER_SIGTERM);
        exec.program();
        server.send(signal);
        assert_eq!((exec.line(), exec.wait().code()), ("stopped".to_owned(), Some(1)), "{signal:?}");
    }
}

#[test]
#[ignore = "takes several seconds: .ci/run long_tests"]
fn slow_members_and_short_interruptions_have_no_effect() {
    let (dir, server) = server();
    // Each response takes a third of the lifetime of the lease.
    let proxy = Proxy::start(&server, Duration::from_millis(500));
    let endpoint = format!("http://{}", proxy.address);
    let options = ["--lock", "backup", "--ttl", "3s", "--endpoint", &endpoint];
    let mut exec = Running::script(&server, &options, ENDS_AFTER_SIGTERM);
    exec.program();
    // There are ten renewals during the lifetime of a lease.
    proxy.wait_for_connections(20);
    exec.send(Signal::TERM);
    assert_eq!((exec.line(), exec.wait().code()), ("stopped".to_owned(), Some(0)));

    let mut exec = Running::script(&server, &["--lock", "backup", "--ttl", "60s"], ENDS_AFTER_SIGTERM);
    exec.program();
    let address = format!("http://{}", server.address());
    server.kill();
    let server = restart(&dir.path().join("data"), &address);
    run(&server, &["get", "-l", "backup/"]);
    exec.send(Signal::TERM);
    assert_eq!((exec.line(), exec.wait().code()), ("stopped".to_owned(), Some(0)));
    let held = json!({ "key": base64("backup/"), "range_end": base64("backup0"), "count_only": true });
    assert_eq!(server.client().call("/v3/kv/range", &held)["count"], json!(null));
}

#[test]
#[ignore = "takes several seconds: .ci/run long_tests"]
fn a_waiting_client_queues_again_after_its_lease_has_expired() {
    let (_dir, server) = server();
    let proxy = Proxy::start(&server, Duration::ZERO);
    let endpoint = format!("http://{}", proxy.address);
    let mut first = Running::script(&server, &["--lock", "backup"], ENDS_AFTER_SIGTERM);
    first.program();
    let options = ["--lock", "backup", "--ttl", "2s", "--command-timeout", "1s", "--endpoint", &endpoint];
    let mut second = Running::script(&server, &options, "echo acquired");
    wait_for_queue(&server, 2);
    proxy.stop();
    wait_for_queue(&server, 1);
    proxy.resume();
    wait_for_queue(&server, 2);
    first.send(Signal::TERM);
    assert_eq!((first.line(), first.wait().code()), ("stopped".to_owned(), Some(0)));
    assert_eq!((second.line(), second.wait().code()), ("acquired".to_owned(), Some(0)));
}

/// Starts a member at the address of an earlier one.
pub(super) fn restart(data_dir: &Path, address: &str) -> Server {
    let _port = crate::support::reserve_port(address.trim_start_matches("http://").parse().unwrap());
    Server::start_with(data_dir, &["--listen-client-urls", address])
}

#[test]
fn variables_are_checked_after_waiting_for_the_lock() {
    let (_dir, server) = server();
    run(&server, &["put", "app/name", "shop"]);
    let mut holder = Running::start(revgate(&server, &["lock", "backup"]));
    holder.line();
    let waiting = Running::script(&server, &["--lock", "backup", "--env", "app/"], "exit 0");
    wait_for_queue(&server, 2);
    run(&server, &["put", "app/bash_env", "x"]);
    holder.send(Signal::TERM);
    assert_eq!((holder.wait().code(), waiting.wait().code()), (Some(0), Some(2)));
    assert_eq!(run(&server, &["ls"]), b"app/\n");
}
