//! Runs a member as a process: start, signals and exit code.

use std::{
    convert::Infallible,
    io::{self, Write},
    process::ExitCode,
};

use futures_util::FutureExt as _;
use rustix::process::{Resource, getrlimit, setrlimit};
use tokio::{
    runtime::Builder,
    signal::unix::{Signal, SignalKind, signal},
};

use crate::base::{
    config::{Settings, Transport},
    shell,
};

use super::{MemberError, Server, ServerError, systemd};

/// Exit code of a member that failed to start or stopped after a fatal error.
const EXIT_FAILED: u8 = 1;
/// Exit codes for a process ended by a signal, as in shells: 128 + signal number.
const EXIT_SIGINT: u8 = 130;
const EXIT_SIGTERM: u8 = 143;

/// Runs a member until a signal or a fatal error. Returns the exit code of the process.
pub(crate) fn run(settings: Settings) -> ExitCode {
    raise_file_limit();
    let runtime = match Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => {
            tracing::error!(%error, "failed to start the runtime");
            return ExitCode::from(EXIT_FAILED);
        }
    };
    let code = runtime.block_on(serve(settings));
    if code == 0 {
        // All files are closed. A health probe that is blocked by a slow disk must not delay the exit.
        runtime.shutdown_background();
        ExitCode::SUCCESS
    } else {
        // Exit immediately, without running destructors: interrupted work must not continue to write.
        std::process::exit(i32::from(code))
    }
}

/// Runs a member and returns the exit code.
async fn serve(config: Settings) -> u8 {
    let mut signals = match Signals::listen() {
        Ok(signals) => signals,
        Err(error) => {
            tracing::error!(%error, "failed to install the signal handlers");
            return EXIT_FAILED;
        }
    };
    let (transport, is_named_etcd) = (config.transport.clone(), config.is_named_etcd);
    let has_password = config.root_password.is_some();
    let mut starting = Server::start_with(config).boxed_local();
    let (mut is_first, mut is_announced) = (true, false);
    let server = loop {
        let server = tokio::select! {
            started = starting => match started {
                Ok(server) => server,
                Err(ServerError(MemberError::Removed { .. })) if !is_first => {
                    tracing::warn!("member was removed from the cluster, stopping");
                    return 0;
                }
                Err(error) => {
                    tracing::error!(%error, "failed to start");
                    return EXIT_FAILED;
                }
            },
            // No client is being served. The next start recovers the files as after a crash.
            code = signals.next() => return code,
        };
        if std::mem::take(&mut is_first) {
            greet(&server, &transport, has_password);
        }
        let announce = async {
            // A rolling restart stops the next member at these signals, so they need a quorum.
            if !is_announced && server.ready().await.is_ok() {
                is_announced = true;
                if is_named_etcd {
                    // Tools that start etcd wait for this line.
                    tracing::info!("ready to serve client requests");
                }
                systemd::notify("READY=1");
            }
            std::future::pending::<Infallible>().await
        };
        tokio::select! {
            never = announce => match never {},
            reason = server.failure() => if !server.can_repair() {
                return report_failure(&reason);
            },
            () = server.removed() => {
                tracing::warn!("member was removed from the cluster, stopping");
                break server;
            }
            _ = signals.next() => {
                tracing::info!("stopping, a second signal exits immediately");
                break server;
            }
        }
        starting = server.repair().boxed_local();
    };
    let failure = server.failure();
    systemd::notify("STOPPING=1");
    tokio::select! {
        stopped = server.stop() => match stopped {
            Ok(()) => {
                tracing::info!("stopped");
                0
            }
            Err(error) => {
                tracing::error!(%error, "failed to stop cleanly, the next start recovers the files");
                EXIT_FAILED
            }
        },
        reason = failure => report_failure(&reason),
        code = signals.next() => code,
    }
}

fn report_failure(reason: &str) -> u8 {
    tracing::error!(reason, "fatal error, exiting without writing to the files");
    EXIT_FAILED
}

/// Prints the URLs, the data dir and the first steps to standard output.
fn greet(server: &Server, transport: &Transport, has_password: bool) {
    let listening = server.urls();
    let data_dir = std::path::absolute(server.data_dir()).unwrap_or_else(|_| server.data_dir().to_owned());
    let metrics = match server.metrics_urls() {
        [] => String::new(),
        urls => format!("probes and metrics are on {}\n", urls.join(", ")),
    };
    let lines = format!(
        "revgate listens on {}\n{metrics}its data is in {}\n{}",
        listening.join(", "),
        data_dir.display(),
        first_steps(listening, transport, has_password),
    );
    let mut out = io::stdout().lock();
    if let Err(error) = out.write_all(lines.as_bytes()).and_then(|()| out.flush()) {
        tracing::warn!(%error, "failed to write to standard output");
    }
}

/// Returns lines with commands to try and with the URL of the console, as far as the member serves them.
fn first_steps(urls: &[String], transport: &Transport, has_password: bool) -> String {
    let Some(url) = urls.first() else { return String::new() };
    let (target, user) = (curl_target(url), if has_password { " --user root" } else { "" });
    if !transport.plain_http {
        let (is_http, url) = (url.starts_with("http"), shell::quote(url));
        return match (transport.gateway, is_http) {
            (true, true) => format!("try: revgate put greeting hello --endpoint {url}{user}\n"),
            _ => format!("try: etcdctl put greeting hello --endpoints {url}{user}\n"),
        };
    }
    let has_console = transport.gateway && transport.console.is_some();
    let console = urls.iter().find(|url| has_console && url.starts_with("http"));
    let console = console.map(|url| format!("the console is at {url}/console/\n")).unwrap_or_default();
    format!("try: curl{user} -X PUT -d hello {target}/kv/greeting\n     curl{user} {target}/kv/greeting\n{console}")
}

/// Returns the arguments with which curl connects to the URL of a listener.
fn curl_target(url: &str) -> String {
    match url.split_once("://") {
        Some(("unix", path)) => format!("--unix-socket {} http://localhost", shell::quote(path)),
        Some(("unixs", path)) => format!("--unix-socket {} https://localhost", shell::quote(path)),
        _ => shell::quote(url),
    }
}

/// Raises the limit of open files to the allowed maximum, because each client connection uses a file descriptor.
fn raise_file_limit() {
    let limit = getrlimit(Resource::Nofile);
    if limit.current == limit.maximum {
        return;
    }
    let raised = rustix::process::Rlimit { current: limit.maximum, maximum: limit.maximum };
    if let Err(error) = setrlimit(Resource::Nofile, raised) {
        tracing::warn!(%error, "failed to raise the limit of open files");
    }
}

/// Signals that stop the member.
struct Signals {
    interrupt: Signal,
    terminate: Signal,
    /// SIGXFSZ, which the system sends for a write beyond the file size limit. Without a handler, it would end the
    /// process. With one, the write fails like a write to a full disk.
    _file_too_large: Signal,
}

impl Signals {
    fn listen() -> io::Result<Signals> {
        let file_too_large = SignalKind::from_raw(rustix::process::Signal::XFSZ.as_raw());
        Ok(Signals {
            interrupt: signal(SignalKind::interrupt())?,
            terminate: signal(SignalKind::terminate())?,
            _file_too_large: signal(file_too_large)?,
        })
    }

    /// Waits for the next signal and returns its exit code.
    async fn next(&mut self) -> u8 {
        tokio::select! {
            _ = self.interrupt.recv() => EXIT_SIGINT,
            _ = self.terminate.recv() => EXIT_SIGTERM,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_steps_use_only_what_the_member_serves() {
        let steps = |url: &str, transport| first_steps(&[url.to_owned()], &transport, false);
        let (url, all) = ("http://h:1", Transport::default);
        let curl = "try: curl -X PUT -d hello http://h:1/kv/greeting\n     curl http://h:1/kv/greeting\n";
        assert_eq!(steps(url, all()), format!("{curl}the console is at http://h:1/console/\n"));
        assert_eq!(steps(url, Transport { console: None, ..all() }), curl);
        assert_eq!(steps(url, Transport { gateway: false, ..all() }), curl);
        let expected = "try: revgate put greeting hello --endpoint http://h:1\n";
        assert_eq!(steps(url, Transport { plain_http: false, ..all() }), expected);
        assert_eq!(first_steps(&[url.to_owned()], &all(), true).matches("curl --user root ").count(), 2);
        assert!(steps("unix:///a b", all()).ends_with("curl --unix-socket '/a b' http://localhost/kv/greeting\n"));
    }
}
