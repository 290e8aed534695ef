//! Starts the program in a working directory, without the flags that other tests add.

use std::{
    os::unix::process::CommandExt as _,
    path::{Path, PathBuf},
    process::Command,
};

use crate::support::{Server, watchdog};

const ANY_PORT: &str = "--listen-client-urls=http://127.0.0.1:0";

pub(super) struct Launch {
    name: &'static str,
    dir: PathBuf,
    variables: Vec<(String, String)>,
}

impl Launch {
    pub(super) fn revgate(dir: &Path) -> Launch {
        Launch { name: "revgate", dir: dir.to_owned(), variables: Vec::new() }
    }

    pub(super) fn etcd(dir: &Path) -> Launch {
        Launch { name: "/usr/bin/etcd", ..Launch::revgate(dir) }
    }

    pub(super) fn variables(self, variables: &[(&str, &str)]) -> Launch {
        Launch { variables: variables.iter().map(|(name, value)| ((*name).into(), (*value).into())).collect(), ..self }
    }

    fn command(&self, args: &[&str]) -> Command {
        watchdog::arm();
        let mut command = Command::new(env!("CARGO_BIN_EXE_revgate"));
        command.arg0(self.name).current_dir(&self.dir).env_clear().envs(self.variables.clone()).args(args);
        command
    }

    /// Starts a member on a free port, and waits until it is ready.
    pub(super) fn start(&self, flags: &[&str]) -> Server {
        Server::start_command(self.command(&[&[ANY_PORT], flags].concat()))
    }

    /// Runs a command that ends on its own. Returns the exit code, standard output and standard error.
    pub(super) fn run(&self, args: &[&str]) -> (i32, String, String) {
        // A member that starts by mistake must not take the default port.
        let done = self.command(args).env("REVGATE_LISTEN_CLIENT_URLS", "http://127.0.0.1:0").output().unwrap();
        let text = |bytes| String::from_utf8(bytes).unwrap();
        (done.status.code().unwrap(), text(done.stdout), text(done.stderr))
    }
}
