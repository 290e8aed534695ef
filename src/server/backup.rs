//! The two threads of the continuous backup. They compress, encrypt and read the disk, so they serve no clients.

use std::{
    io,
    thread::{self, JoinHandle},
};

use tokio::runtime::{Builder, Runtime};
use tokio_util::sync::CancellationToken;

use super::error::ServerError;
use crate::{
    background,
    backup::{Location, Recipients, Writer},
    config::BackupConfig,
    service::Services,
};

/// The running threads. Dropping this ends them without waiting.
#[derive(Debug, Default)]
pub(super) struct BackupThreads {
    stop: CancellationToken,
    threads: Vec<JoinHandle<()>>,
}

impl BackupThreads {
    pub(super) fn start(config: &BackupConfig, services: &Services) -> Result<BackupThreads, ServerError> {
        let invalid = |problem: String| ServerError::Worker(format!("cannot start the backup: {problem}"));
        let failed = |error: io::Error| invalid(error.to_string());
        let (location, recipients) =
            (Location::parse(&config.url).map_err(invalid)?, Recipients::parse(&config.recipients).map_err(invalid)?);
        location.prepare();
        let mut backup = BackupThreads::default();
        // A connection belongs to the runtime that has opened it, so each thread has its own client.
        let parts = || -> Result<_, ServerError> {
            let writer = Writer {
                bucket: location.open(config.uses_metadata).map_err(invalid)?,
                recipients: recipients.clone(),
            };
            Ok((
                services.clone(),
                writer,
                backup.stop.clone(),
                Builder::new_current_thread().enable_all().build().map_err(failed)?,
            ))
        };
        let (for_changes, for_snapshots, retention) = (parts()?, parts()?, config.retention);
        let changes = move || {
            let (services, writer, stop, runtime) = for_changes;
            run(runtime, services.back_up_changes(writer, stop));
        };
        backup.threads.push(thread::Builder::new().name("backup".into()).spawn(changes).map_err(failed)?);
        let snapshots = move || {
            let (services, writer, stop, runtime) = for_snapshots;
            run(runtime, services.back_up_snapshots(writer, retention, stop));
        };
        backup.threads.push(background::spawn("backup-snapshot", snapshots).map_err(failed)?);
        Ok(backup)
    }

    /// Ends the threads, and blocks for a few seconds at most while they upload the last changes.
    pub(super) fn stop(mut self) {
        self.stop.cancel();
        // The hook has already reported a panic.
        self.threads.drain(..).for_each(|thread| drop(thread.join()));
    }
}

impl Drop for BackupThreads {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

fn run(runtime: Runtime, task: impl Future<Output = ()>) {
    runtime.block_on(task);
    // A call to a network file system may never return.
    runtime.shutdown_background();
}
