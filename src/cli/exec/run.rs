//! `revgate exec` and `revgate lock`.
//!
//! The program of `exec` must not run any longer than the lock is held. It gets SIGTERM when the lease was not renewed
//! for two thirds of its lifetime, and SIGKILL before the lease expires.

use std::{
    ffi::{OsStr, OsString},
    io::{self, IsTerminal as _},
    os::unix::ffi::{OsStrExt as _, OsStringExt as _},
    process::ExitCode,
    sync::Arc,
    time::Duration,
};

use clap::Args;
use rustix::process::Signal;
use tokio::time::{self, Instant};

use super::{
    environment::EnvOptions,
    guard,
    lock::{Lock, Queue},
};
use crate::{
    api::{entry_json, json_write},
    base::input::{parse_duration, parse_ttl},
    cli::{
        client::{Client, ClientFlags, CommandError, only_one},
        keys::{shown, write_object},
        output::write,
        process::{
            child::{Child, replace_process},
            signals::Signals,
        },
    },
};

/// Lifetime of the lease of a lock without `--ttl`, in seconds.
const TTL_DEFAULT: i64 = 30;

/// Flags of `revgate exec`.
#[derive(Args, Clone, Debug)]
pub(in crate::cli) struct ExecFlags<const LAZY: bool = true> {
    /// Run the program only while holding this lock.
    #[arg(long, value_name = "NAME")]
    lock: Vec<OsString>,

    /// Run the program on one machine at a time. If the program ends, another machine takes over.
    #[arg(long, value_name = "NAME", conflicts_with = "lock")]
    leader: Vec<OsString>,

    #[command(flatten)]
    env_options: EnvOptions,

    #[command(flatten)]
    lock_options: LockOptions,

    #[command(flatten)]
    pub(super) client: ClientFlags,

    /// Program with its arguments.
    #[arg(last = true, required = true, value_name = "CMD")]
    program: Vec<OsString>,
}

/// Flags of `revgate lock`.
#[derive(Args, Clone, Debug)]
pub(in crate::cli) struct LockFlags<const LAZY: bool = true> {
    /// Name of the lock.
    name: OsString,

    #[command(flatten)]
    options: LockOptions,

    /// Print the key of the lock and its revision as JSON.
    #[arg(long)]
    json: bool,

    #[command(flatten)]
    pub(super) client: ClientFlags,
}

#[derive(Args, Clone, Debug)]
struct LockOptions<const LAZY: bool = true> {
    /// Maximum time to wait for the lock. Without this option, there is no limit; 0 does not wait.
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    wait: Option<Duration>,

    /// Time until the lock is free again if this process or its connection fails. The default is 30s.
    /// `revgate exec` stops its program earlier.
    #[arg(long, value_name = "DURATION", value_parser = parse_ttl)]
    ttl: Option<i64>,
}

pub(super) async fn exec(client: Client, flags: &ExecFlags) -> Result<ExitCode, CommandError> {
    client.authenticate().await?;
    let Some(name) = only_one("--lock", &flags.lock)?.or(only_one("--leader", &flags.leader)?) else {
        if flags.lock_options.wait.is_some() || flags.lock_options.ttl.is_some() {
            let problem = "--wait and --ttl apply to a lock: add --lock NAME, or leave them out";
            return Err(CommandError::Failed(problem.into()));
        }
        return replace_by_program(&client, flags).await;
    };
    flags.env_options.check()?;
    with_lock(client, name, &flags.lock_options, async |client, queue, lock, signals| {
        // The program must not start after the lock was lost.
        let mut variables = tokio::select! {
            variables = flags.env_options.variables(client, true) => variables?,
            () = lock.lease.endangered() => return Err(lost("its lease was not renewed in time")),
        };
        variables.push(("REVGATE_LOCK_KEY".into(), OsString::from_vec(lock.key.to_vec())));
        variables.push(("REVGATE_LOCK_REVISION".into(), lock.revision.to_string().into()));
        if !io::stdin().is_terminal() {
            signals.add(Signal::TSTP).map_err(CommandError::Signals)?;
        }
        let child = guard::spawn(&flags.program, &variables)
            .map_err(|error| CommandError::Failed(format!("failed to start a process: {error}")))?;
        supervise(&child, queue, lock, signals).await
    })
    .await
}

pub(super) async fn lock(client: Client, flags: &LockFlags) -> Result<ExitCode, CommandError> {
    client.authenticate().await?;
    with_lock(client, &flags.name, &flags.options, async |_, queue, lock, signals| {
        if flags.json {
            write_object(|object| {
                entry_json::write_key(object, &lock.key);
                json_write::number(object.name("revision"), lock.revision);
            })?;
        } else {
            write(format!("{}\n", shown(&lock.key)).as_bytes())?;
        }
        tokio::select! {
            _ = signals.end() => Ok(ExitCode::SUCCESS),
            () = lock.lease.endangered() => Err(lost("its lease was not renewed in time")),
            () = queue.removed(lock) => Err(lost("its key was deleted")),
        }
    })
    .await
}

/// Runs `action` while holding a lock, and releases the lock at the end.
async fn with_lock<F>(client: Client, name: &OsStr, options: &LockOptions, action: F) -> Result<ExitCode, CommandError>
where
    F: AsyncFnOnce(&Client, &Queue, &Lock, &mut Signals) -> Result<ExitCode, CommandError>,
{
    if name.is_empty() {
        return Err(CommandError::Failed("the name of the lock is empty".into()));
    }
    let client = Arc::new(client);
    let mut signals = Signals::receive().map_err(CommandError::Signals)?;
    let queue = Queue::new(client.clone(), name.as_bytes(), options.ttl.unwrap_or(TTL_DEFAULT));
    let acquired = tokio::select! {
        acquired = queue.acquire(options.wait) => acquired,
        signal = signals.end() => Err(CommandError::No(format!(
            "interrupted by signal {} while waiting for {}",
            signal.as_raw(),
            shown(name.as_bytes())
        ))),
    };
    let result = match acquired {
        Ok(lock) => action(&client, &queue, &lock, &mut signals).await,
        Err(error) => Err(error),
    };
    queue.leave().await;
    result
}

/// Runs the program without a lock. The program replaces this process, which has nothing to do after the start.
async fn replace_by_program(client: &Client, flags: &ExecFlags) -> Result<ExitCode, CommandError> {
    Ok(replace_process(&flags.program, &flags.env_options.variables(client, false).await?))
}

/// Waits until the program has ended. Stops it if the lock is lost.
async fn supervise(child: &Child, queue: &Queue, lock: &Lock, signals: &mut Signals) -> Result<ExitCode, CommandError> {
    let removed = queue.removed(lock);
    tokio::pin!(removed);
    let mut loss = None;
    let mut kill_at = None;
    let code = loop {
        tokio::select! {
            signal = signals.next() => match (signal, child.exit_code()) {
                (_, Some(code)) => break code,
                (Signal::CHILD, None) => {}
                // Pauses only the program, because this process must keep renewing the lease. On a terminal, this
                // process does not handle SIGTSTP, so Ctrl+Z pauses both processes.
                (Signal::TSTP, None) => child.send_to_group(Signal::STOP),
                (Signal::CONT, None) if !io::stdin().is_terminal() => child.send_to_group(Signal::CONT),
                (signal, None) => child.forward(signal),
            },
            () = lock.lease.endangered(), if loss.is_none() => {
                tracing::warn!("lease not renewed in time, stopping the program");
                loss = Some("its lease was not renewed in time");
                child.send(Signal::TERM);
                // If the lease does not exist any more, another client may already hold the lock, so the program is
                // killed immediately.
                kill_at = Some(lock.lease.kill_at().unwrap_or_else(Instant::now));
            }
            () = &mut removed, if loss.is_none() => {
                tracing::warn!("key of the lock deleted, killing the program");
                loss = Some("its key was deleted");
                kill_at = Some(Instant::now());
            }
            () = time::sleep_until(kill_at.unwrap_or_else(Instant::now)), if kill_at.is_some() => {
                child.kill_all();
                break 0;
            }
        }
    };
    // If the guard was killed, the program may still be running.
    child.kill_all();
    loss.map_or(Ok(ExitCode::from(code)), |problem| Err(lost(problem)))
}

fn lost(problem: &str) -> CommandError {
    CommandError::No(format!("the lock was lost: {problem}"))
}
