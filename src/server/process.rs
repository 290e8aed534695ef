//! Runs a member as a process: start, signals and exit code.

use std::{
    io::{self, Write},
    process::ExitCode,
};

use rustix::process::{Resource, getrlimit, setrlimit};
use tokio::{
    runtime::Builder,
    signal::unix::{Signal, SignalKind, signal},
};

use crate::config::Config;

use super::Server;

/// Exit code of a member that failed to start or stopped after a fatal error.
const EXIT_FAILED: u8 = 1;
/// Exit codes for a process ended by a signal, as in shells: 128 + signal number.
const EXIT_SIGINT: u8 = 130;
const EXIT_SIGTERM: u8 = 143;

/// Runs a member until a signal or a fatal error. Returns the exit code of the process.
pub fn run(config: Config) -> ExitCode {
    raise_file_limit();
    let runtime = match Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => {
            tracing::error!(%error, "failed to start the runtime");
            return ExitCode::from(EXIT_FAILED);
        }
    };
    let code = runtime.block_on(serve(config));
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
async fn serve(config: Config) -> u8 {
    let mut signals = match Signals::listen() {
        Ok(signals) => signals,
        Err(error) => {
            tracing::error!(%error, "failed to install the signal handlers");
            return EXIT_FAILED;
        }
    };
    let server = tokio::select! {
        started = Server::start(config) => match started {
            Ok(server) => server,
            Err(error) => {
                tracing::error!(%error, "failed to start");
                return EXIT_FAILED;
            }
        },
        // No client was served yet. The next start recovers the files as after a crash.
        code = signals.next() => return code,
    };
    greet(&server);

    let reason = server.failure();
    let failed = async {
        tracing::error!(reason = reason.await, "fatal error, exiting without writing to the files");
        EXIT_FAILED
    };
    tokio::pin!(failed);
    tokio::select! {
        code = &mut failed => return code,
        () = server.removed() => tracing::warn!("member was removed from the cluster, stopping"),
        _ = signals.next() => tracing::info!("stopping, a second signal exits immediately"),
    }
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
        code = &mut failed => code,
        code = signals.next() => code,
    }
}

/// Prints the URLs, the data dir and an example command to standard output.
fn greet(server: &Server) {
    let listening = server.urls();
    let data_dir = std::path::absolute(server.data_dir()).unwrap_or_else(|_| server.data_dir().to_owned());
    let metrics = match server.metrics_urls() {
        [] => String::new(),
        urls => format!("probes and metrics are on {}\n", urls.join(", ")),
    };
    let target = listening.first().map_or_else(String::new, |url| curl_target(url));
    let lines = format!(
        "revgate listens on {}\n{metrics}its data is in {}\ntry: curl -d '{{\"key\":\"Zm9v\",\"value\":\"YmFy\"}}' {target}/v3/kv/put\n",
        listening.join(", "),
        data_dir.display(),
    );
    let mut out = io::stdout().lock();
    if let Err(error) = out.write_all(lines.as_bytes()).and_then(|()| out.flush()) {
        tracing::warn!(%error, "failed to write to standard output");
    }
}

/// Returns the arguments with which curl connects to the URL of a listener.
fn curl_target(url: &str) -> String {
    match url.split_once("://") {
        Some(("unix", path)) => format!("--unix-socket '{path}' http://localhost"),
        Some(("unixs", path)) => format!("--unix-socket '{path}' https://localhost"),
        _ => url.to_owned(),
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
