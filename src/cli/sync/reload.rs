//! Tells a program that its files have changed: runs a command, sends a signal, or calls a URL.

use std::{ffi::OsString, time::Duration};

use bytes::Bytes;
use clap::{ArgGroup, Args, ValueEnum, ValueHint};
use rustix::process::Signal;
use url::Url;

use super::{reload_error::ReloadError, signaler::Signaler};
use crate::{
    base::input::parse_duration,
    cli::{
        client::CommandError,
        process::{child, runner::Runner},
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

    /// Time that a process needs to install its signal handler. A younger process gets the signal when it reaches this
    /// age. The default is 10s, and 0s for INT, QUIT and TERM.
    #[arg(long, value_name = "DURATION", value_parser = parse_delay, requires = "reload_process")]
    #[arg(conflicts_with_all = ["reload_url", "program"])]
    reload_min_age: Option<Duration>,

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

enum Action<'a> {
    Run(&'a Runner),
    Signal(Signaler<'a>),
    Call(Webhook),
}

pub(super) struct Reload<'a> {
    flags: &'a ReloadFlags,
    action: Action<'a>,
}

impl<'a> Reload<'a> {
    /// Returns `None` if the flags ask for no reload. `timeout` applies to the URL.
    pub(super) fn new(
        flags: &'a ReloadFlags,
        runner: &'a Runner,
        timeout: Duration,
    ) -> Result<Option<Reload<'a>>, CommandError> {
        let action = match (&flags.reload_process, &flags.reload_url) {
            (Some(name), _) => Action::Signal(Signaler::new(name, flags.reload_signal.into(), flags.reload_min_age)),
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
        Ok(Some(Reload { flags, action }))
    }

    /// Returns true if the files must not change during a reload.
    pub(super) fn holds_files(&self) -> bool {
        matches!(self.action, Action::Run(_))
    }

    pub(super) fn note_change(&self) {
        if let Action::Signal(signaler) = &self.action {
            signaler.note_change();
        }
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
            Action::Signal(signaler) => signaler.run(),
            Action::Call(webhook) => match webhook.call().await.map_err(ReloadError::Unreachable)? {
                200..300 => Ok(()),
                status @ (429 | 502..=504) => Err(ReloadError::Unreachable(format!("status {status}"))),
                status => Err(ReloadError::Failed(format!("--reload-url has responded with status {status}"))),
            },
        }
    }
}
