//! The two threads of the continuous backup. They compress, encrypt and read the disk, so they serve no clients.

use std::{
    sync::Arc,
    thread::{self, JoinHandle},
};

use tokio::runtime::{Builder, Runtime};
use tokio_util::sync::CancellationToken;

use super::{Backup, Location, Recipients, Retries, Writer};
use crate::{
    base::{background, config::BackupConfig, task::block_on},
    features::Failure,
};

/// The running threads. Dropping this ends them without waiting.
#[derive(Debug, Default)]
pub(crate) struct BackupThreads {
    stop: CancellationToken,
    threads: Vec<JoinHandle<()>>,
}

impl BackupThreads {
    pub(crate) fn start(config: &BackupConfig, backup: &Arc<Backup>) -> Result<BackupThreads, Failure> {
        let (location, recipients) = (Location::parse(&config.url)?, Recipients::parse(&config.recipients)?);
        location.prepare();
        let mut started = BackupThreads::default();
        // A connection belongs to the runtime that has opened it, so each thread has its own client.
        let parts = || -> Result<_, Failure> {
            let writer =
                Writer { bucket: location.open(config.uses_metadata, Retries::Few)?, recipients: recipients.clone() };
            Ok((Arc::clone(backup), writer, started.stop.clone(), Builder::new_current_thread().enable_all().build()?))
        };
        let (backup, writer, stop, runtime) = parts()?;
        let snapshots = move || run(runtime, backup.upload_snapshots(writer, stop));
        let (backup, writer, stop, runtime) = parts()?;
        let changes = move || run(runtime, backup.upload_changes(writer, stop));
        started.threads.push(thread::Builder::new().name("backup".into()).spawn(changes)?);
        started.threads.push(background::spawn("backup-snapshot", snapshots)?);
        Ok(started)
    }

    /// Ends the threads, and blocks for a few seconds at most while they upload the last changes.
    pub(crate) fn stop(mut self) {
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
    block_on(&runtime, task);
    // A call to a network file system may never return.
    runtime.shutdown_background();
}
