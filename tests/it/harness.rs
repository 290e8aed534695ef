//! Tests of the test support. Each test runs itself again in a new process, with other variables.

use std::{env, fs, process::Command, thread};

use crate::support::{is_omitted, watchdog};

/// Variable that is set in the new process.
const IS_INNER: &str = "INNER_TEST_RUN";

fn name() -> String {
    thread::current().name().unwrap().to_owned()
}

fn this_test() -> Command {
    watchdog::arm();
    let mut command = Command::new(env::current_exe().unwrap());
    command.args(["--exact", &name()]).env(IS_INNER, "1");
    command
}

#[test]
fn a_test_that_hangs_fails_with_its_name() {
    if is_omitted() {
        return;
    }
    if env::var_os(IS_INNER).is_some() {
        // The child holds the output open, so the outer test ends only if the watchdog kills the child.
        let mut child = Command::new("sleep").arg("3600").spawn().unwrap();
        watchdog::arm();
        child.wait().unwrap();
        loop {
            thread::park();
        }
    }
    let output = this_test().env("REVGATE_TEST_SECONDS_MAX", "1").output().unwrap();
    let errors = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(101), "{errors}");
    assert!(errors.contains(&format!("test {} ... FAILED", name())), "{errors}");
}

#[test]
fn an_omitted_test_records_its_name() {
    if is_omitted() {
        return;
    }
    assert!(env::var_os(IS_INNER).is_none(), "the test was not omitted");
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, "earlier\n").unwrap();
    let passes_with = |program: &str| {
        let output = this_test().env("REVGATE_TEST_BINARY", program).env("REVGATE_TEST_OMITTED", file.path()).output();
        output.unwrap().status.success()
    };
    assert!(!passes_with("renamed-build"), "the test was omitted for a build of revgate");
    assert!(passes_with("etcd"));
    assert_eq!(fs::read_to_string(&file).unwrap(), format!("earlier\n{}\n", name()));
}
