//! Position and spelling of the connection options.

use super::{exec::server, revgate};

#[test]
fn connection_options_work_before_and_after_every_command() {
    let (_dir, server) = server();
    for command in ["put a b", "get a", "ls", "history a", "locks", "member ls", "lease ls", "del a"] {
        for option in ["--endpoint", "--endpoints"] {
            let option = format!("{option} HTTP://{} --command-timeout 30", server.address());
            for line in [format!("{option} {command}"), format!("{command} {option}")] {
                super::run(&server, &["put", "a", "b"]);
                let mut command = revgate(&server, &line.split(' ').collect::<Vec<_>>());
                let output = command.env("REVGATE_ENDPOINT", "no URL").output().unwrap();
                assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
            }
        }
    }
}
