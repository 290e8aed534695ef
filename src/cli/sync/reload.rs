//! Tells a program that its files have changed: runs a command, sends a signal, or calls a URL.

use std::{cell::RefCell, ffi::OsString, time::Duration};

use bytes::Bytes;
use clap::{ArgGroup, Args, ValueEnum, ValueHint};
use rustix::process::{Pid, Signal, kill_process};
use thiserror::Error;
use url::Url;

use super::receivers;
use crate::{
    base::input::parse_duration,
    cli::{
        client::CommandError,
        process::{child, runner::Runner, table},
    },
    net::webhook::Webhook,
};

/// Options that select the reload.
#[derive(Args, Clone, Debug)]
#[command(group = ArgGroup::new("reload").args(["reload_process", "reload_url", "program"]))]
pub(super) struct ReloadFlags<const LAZY: bool = true> {
    /// After a change, send a signal to the processes with this name or script, but not to their children. In a pod,
    /// this needs shareProcessNamespace and the same user.
    #[arg(long, value_name = "NAME")]
    reload_process: Option<OsString>,

    /// Signal for --reload-process.
    #[arg(long, value_name = "SIGNAL", default_value = "HUP", ignore_case = true, requires = "reload_process")]
    #[arg(conflicts_with_all = ["reload_url", "program"])]
    reload_signal: ReloadSignal,

    /// After a change, send a POST request to this URL.
    #[arg(long, value_name = "URL", value_hint = ValueHint::Url)]
    reload_url: Option<String>,

    /// Reload when the files have not changed for this time, or after ten times as long.
    #[arg(long, value_name = "DURATION", default_value = "500ms", value_parser = parse_delay, requires = "reload")]
    pub(super) reload_delay: Duration,

    /// Program to run after a change. It gets REVGATE_EVENT_REVISION. The files do not change until it has ended.
    #[arg(last = true, value_name = "CMD")]
    program: Vec<OsString>,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
#[value(rename_all = "UPPER")]
enum ReloadSignal {
    #[value(alias = "SIGHUP")]
    Hup,
    #[value(alias = "SIGINT")]
    Int,
    #[value(alias = "SIGQUIT")]
    Quit,
    #[value(alias = "SIGTERM")]
    Term,
    #[value(alias = "SIGUSR1")]
    Usr1,
    #[value(alias = "SIGUSR2")]
    Usr2,
}

impl From<ReloadSignal> for Signal {
    fn from(signal: ReloadSignal) -> Signal {
        match signal {
            ReloadSignal::Hup => Signal::HUP,
            ReloadSignal::Int => Signal::INT,
            ReloadSignal::Quit => Signal::QUIT,
            ReloadSignal::Term => Signal::TERM,
            ReloadSignal::Usr1 => Signal::USR1,
            ReloadSignal::Usr2 => Signal::USR2,
        }
    }
}

fn parse_delay(text: &str) -> Result<Duration, String> {
    Some(parse_duration(text)?).filter(|delay| delay.as_secs() <= 3_600).ok_or_else(|| "expected at most 1h".into())
}

#[derive(Debug, Error)]
pub(super) enum ReloadError {
    /// The program has not learned of the change, and may have read the previous files.
    #[error("failed to reach --reload-url: {0}")]
    Unreachable(String),
    /// The program will read the files at its start.
    #[error("no process is named {0}. In a pod, set shareProcessNamespace")]
    NotRunning(String),
    /// The signal would end the program, which may still be starting.
    #[error("process {0} does not handle the signal yet. To end it instead, add --reload-signal TERM")]
    NoHandler(Pid),
    #[error("{0}")]
    Failed(String),
}

enum Action<'a> {
    Run(&'a Runner),
    Signal(&'a OsString),
    Call(Webhook),
}

pub(super) struct Reload<'a> {
    flags: &'a ReloadFlags,
    action: Action<'a>,
    /// Processes that have had their signal for the current files.
    signaled: RefCell<Vec<Pid>>,
}

impl<'a> Reload<'a> {
    /// Returns `None` if the flags ask for no reload. `timeout` applies to the URL.
    pub(super) fn new(
        flags: &'a ReloadFlags,
        runner: &'a Runner,
        timeout: Duration,
    ) -> Result<Option<Reload<'a>>, CommandError> {
        let action = match (&flags.reload_process, &flags.reload_url) {
            (Some(name), _) => Action::Signal(name),
            (None, Some(url)) => {
                // The URL may contain a password, so no message shows it.
                let invalid = |problem| CommandError::Failed(format!("--reload-url: {problem}"));
                let url = Url::parse(url).ok().filter(|url| ["http", "https"].contains(&url.scheme()));
                let url = url.ok_or_else(|| invalid("expected a URL such as http://localhost:9090/-/reload".into()))?;
                Action::Call(Webhook::new(url, timeout).map_err(invalid)?)
            }
            (None, None) if flags.program.is_empty() => return Ok(None),
            (None, None) => Action::Run(runner),
        };
        Ok(Some(Reload { flags, action, signaled: RefCell::default() }))
    }

    /// Returns true if the files must not change during a reload.
    pub(super) fn holds_files(&self) -> bool {
        matches!(self.action, Action::Run(_))
    }

    pub(super) fn note_change(&self) {
        self.signaled.borrow_mut().clear();
    }

    pub(super) async fn run(&self, revision: i64) -> Result<(), ReloadError> {
        match &self.action {
            Action::Run(runner) => {
                let mut command = child::command(&self.flags.program);
                command.env("REVGATE_EVENT_REVISION", revision.to_string());
                let name = command.get_program().display().to_string();
                match runner.run(command, Bytes::new()).await {
                    Ok(0) => Ok(()),
                    Ok(code) => Err(ReloadError::Failed(format!("{name} has ended with exit code {code}"))),
                    Err(error) => Err(ReloadError::Failed(format!("failed to run {name}: {error}"))),
                }
            }
            Action::Signal(name) => self.signal(name),
            Action::Call(webhook) => match webhook.call().await.map_err(ReloadError::Unreachable)? {
                200..300 => Ok(()),
                status @ (429 | 502..=504) => Err(ReloadError::Unreachable(format!("status {status}"))),
                status => Err(ReloadError::Failed(format!("--reload-url has responded with status {status}"))),
            },
        }
    }

    /// Sends the signal once to each process with a name, as soon as it handles the signal.
    fn signal(&self, name: &OsString) -> Result<(), ReloadError> {
        let found = receivers::find(name)
            .map_err(|error| ReloadError::Failed(format!("failed to list the processes: {error}")))?;
        if found.is_empty() {
            return Err(ReloadError::NotRunning(name.display().to_string()));
        }
        let (signal, mut signaled) = (Signal::from(self.flags.reload_signal), self.signaled.borrow_mut());
        let is_meant_to_end = [Signal::INT, Signal::QUIT, Signal::TERM].contains(&signal);
        let (mut result, mut waiting) = (Ok(()), None);
        for pid in found {
            if signaled.contains(&pid) {
                continue;
            }
            if !is_meant_to_end && !table::handles(pid, signal) {
                waiting = Some(pid);
            } else if let Err(error) = kill_process(pid, signal) {
                result = Err(format!("failed to signal process {pid}: {error}. Run both programs as the same user"));
            } else {
                signaled.push(pid);
            }
        }
        waiting.map_or(result.map_err(ReloadError::Failed), |pid| Err(ReloadError::NoHandler(pid)))
    }
}
