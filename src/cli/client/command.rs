//! Runs a client command: creates the client, waits for the result, and selects the exit code.

use std::{
    io,
    process::{ExitCode, Termination},
};

use futures_util::future::LocalBoxFuture;
use thiserror::Error;

use super::{
    connection::Client,
    error::{ClientError, WatchError},
    flags::ClientFlags,
};
use crate::{
    base::{error::ApiError, task},
    cli::{
        output::{EXIT_FAILED, failed},
        process::signals,
    },
};

/// Exit code of a command that failed, for example because no member is reachable.
const EXIT_ERROR: u8 = 2;

/// The work of a command. As a trait object, it lets all commands share the code around it.
type Action<'a> = Box<dyn FnOnce(Client) -> LocalBoxFuture<'a, Result<ExitCode, CommandError>> + 'a>;

/// Reason for an exit code other than 0.
#[derive(Debug, Error)]
pub(in crate::cli) enum CommandError {
    /// A condition is not met, for example because the key does not exist.
    #[error("{0}")]
    No(String),
    /// The request failed, because no member can be reached or a member refuses it.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// A watch cannot continue.
    #[error(transparent)]
    Watch(#[from] WatchError),
    /// The command failed for another reason.
    #[error("{0}")]
    Failed(String),
    #[error("failed to register for signals: {0}")]
    Signals(io::Error),
    /// Standard output cannot be written.
    #[error("failed to write to standard output: {0}")]
    Output(#[from] io::Error),
}

impl CommandError {
    fn exit_code(&self) -> u8 {
        match self {
            CommandError::No(_) => EXIT_FAILED,
            _ => EXIT_ERROR,
        }
    }
}

/// Runs `action` with a client for the members of `flags`. Returns the exit code.
pub(in crate::cli) fn run<F, T: Termination>(flags: &ClientFlags, action: F) -> ExitCode
where
    F: AsyncFnOnce(Client) -> Result<T, CommandError>,
{
    run_logged_in(flags, boxed(action))
}

/// Like [`run`], for an action that handles signals, and logs in itself.
pub(in crate::cli) fn run_handling_signals<F, T: Termination>(flags: &ClientFlags, action: F) -> ExitCode
where
    F: AsyncFnOnce(Client) -> Result<T, CommandError>,
{
    run_boxed(flags, boxed(action))
}

fn boxed<'a, T: Termination>(action: impl AsyncFnOnce(Client) -> Result<T, CommandError> + 'a) -> Action<'a> {
    Box::new(|client| Box::pin(async { action(client).await.map(Termination::report) }))
}

fn run_boxed(flags: &ClientFlags, action: Action<'_>) -> ExitCode {
    block_on(EXIT_ERROR, async {
        match async { action(Client::logged_out(flags)?).await }.await {
            Ok(code) => code,
            // The reader has closed the pipe, as in `revgate watch app/ | head`.
            Err(CommandError::Output(error)) if error.kind() == io::ErrorKind::BrokenPipe => ExitCode::SUCCESS,
            Err(CommandError::Client(error)) => {
                failed(flags.adviser().complete(&format!("{error}{}", advice(&error))), EXIT_ERROR)
            }
            Err(error) => failed(&error, error.exit_code()),
        }
    })
}

fn run_logged_in(flags: &ClientFlags, action: Action<'_>) -> ExitCode {
    run_handling_signals(flags, async |client| {
        signals::end_as_first_process().map_err(CommandError::Signals)?;
        client.authenticate().await?;
        action(client).await
    })
}

/// Runs a command on this thread. Exits with `failure` if the runtime cannot be started.
pub(in crate::cli) fn block_on(failure: u8, command: impl Future<Output = ExitCode>) -> ExitCode {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.map_or_else(|error| failed(error, failure), |runtime| task::block_on(&runtime, command))
}

/// Returns the value of an option that limits a write. If the last value won, a limit would be ignored.
pub(in crate::cli) fn only_one<'a, T: PartialEq>(option: &str, values: &'a [T]) -> Result<Option<&'a T>, CommandError> {
    if values.iter().any(|value| Some(value) != values.first()) {
        return Err(CommandError::Failed(format!("{option} is set to different values: use it only once")));
    }
    Ok(values.first())
}

/// Returns advice for an error if the member's message does not say how to solve the problem.
fn advice(error: &ClientError) -> &'static str {
    match error {
        _ if error.is(&ApiError::InvalidAuthToken) => ". For --token-file, the log of the member has the reason",
        // etcd reports a missing login as an invalid request.
        ClientError::Refused { status, .. } if *status == 401 || error.is(&ApiError::CredentialsMissing) => {
            ". To log in, use --user"
        }
        ClientError::Refused { status: 403, .. } if !error.is(&ApiError::NotServed(String::new())) => {
            ". To see the permissions, run: revgate user ls USER, and revgate role ls ROLE. A service account needs \
             revgate role bind"
        }
        _ => "",
    }
}
