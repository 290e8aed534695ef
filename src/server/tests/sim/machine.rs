//! A machine with its files and its supervised process, and the faults of its disk.

use std::{
    fs,
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{sync::watch, task::JoinHandle, time::sleep};
use tokio_util::sync::CancellationToken;
use tracing::Instrument as _;

use super::host::{Network, SimHost};
use crate::{
    base::{clock::Clock, config::Settings, error::ApiError, metrics::Metrics, proto::etcdserverpb as pb},
    cluster::consensus::pause::Pause,
    server::{MemberError, lifecycle::Lifecycle},
    service::{Caller, Services, read_error},
    store::{
        apply::ReplicatedState,
        disk::sim::{Call, EIO, Failure, Fault, SimDisk},
    },
};

/// The value that tests damage, and its damaged form.
pub(super) const BALANCE: &str = "balance=1000";
const FLIPPED: &str = "balance=9000";
const RESTART_PAUSE: Duration = Duration::from_secs(2);

/// The files that a fault affects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Files {
    Data,
    Log,
}

/// A started engine, as its clients see it.
#[derive(Clone)]
pub(super) struct Running {
    pub(super) services: Services,
    pub(super) state: ReplicatedState,
    closed: CancellationToken,
}

pub(super) struct Machine {
    pub(super) number: usize,
    pub(super) settings: Mutex<Settings>,
    pub(super) disk: SimDisk,
    pub(super) pause: Pause,
    /// Ids with which the member has served, without repetitions.
    pub(super) ids: Mutex<Vec<u64>>,
    /// Reasons for which its processes have exited.
    pub(super) exits: Mutex<Vec<String>>,
    clock: Arc<dyn Clock>,
    network: Arc<Network>,
    running: Mutex<Option<Running>>,
    supervisor: Mutex<Option<(CancellationToken, JoinHandle<()>)>>,
}

impl Machine {
    pub(super) fn new(number: usize, settings: Settings, clock: Arc<dyn Clock>, network: Arc<Network>) -> Arc<Machine> {
        let (disk, pause, ids, exits, running, supervisor) = Default::default();
        Arc::new(Machine {
            number,
            settings: settings.into(),
            disk,
            pause,
            ids,
            exits,
            clock,
            network,
            running,
            supervisor,
        })
    }

    /// Starts the supervisor, unless it runs.
    pub(super) fn start(self: &Arc<Self>) {
        self.supervisor.lock().get_or_insert_with(|| {
            let (stop, span) = (CancellationToken::new(), tracing::info_span!("machine", self.number));
            (stop.clone(), tokio::spawn(Arc::clone(self).supervise(stop).instrument(span)))
        });
    }

    /// Kills the process and its supervisor.
    pub(super) async fn kill(&self) {
        let Some((stop, task)) = self.supervisor.lock().take() else { return };
        stop.cancel();
        task.await.unwrap();
    }

    async fn supervise(self: Arc<Self>, stop: CancellationToken) {
        while !stop.is_cancelled() {
            let host = Arc::new(SimHost {
                machine: self.number,
                disk: Arc::new(self.disk.clone()),
                clock: Arc::clone(&self.clock),
                network: Arc::clone(&self.network),
                power: CancellationToken::new(),
                pause: self.pause.clone(),
                sync_time: watch::Sender::new(Duration::from_millis(2)),
                engine: Mutex::default(),
            });
            if let Some(exit) = stop.run_until_cancelled(Box::pin(self.run(Arc::clone(&host)))).await {
                let reason = exit.unwrap_or_else(|error| error.to_string());
                tracing::info!(reason, "process exits");
                self.exits.lock().push(reason);
            }
            self.close_port();
            host.kill().await;
            stop.run_until_cancelled(sleep(RESTART_PAUSE)).await;
        }
    }

    /// Runs a process as `process::serve` does. Returns the reason of its exit.
    async fn run(&self, host: Arc<SimHost>) -> Result<String, MemberError> {
        let mut lifecycle = Lifecycle::new(host, self.settings.lock().clone());
        loop {
            Box::pin(lifecycle.prepare()).await?;
            let Some(engine) = Box::pin(lifecycle.start(Vec::new(), &Metrics::new())).await? else { continue };
            let (services, state) = (engine.services.clone(), engine.state.clone());
            self.ids.lock().push(state.members.local_id());
            self.ids.lock().dedup();
            *self.running.lock() = Some(Running { services, state, closed: CancellationToken::new() });
            tokio::select! {
                reason = engine.consensus.failed() => if !engine.can_repair() {
                    return Ok(reason);
                },
                () = engine.removed() => return Ok("member was removed".into()),
            }
            self.close_port();
            lifecycle.close(engine, ()).await?;
        }
    }

    fn close_port(&self) {
        self.running.lock().take().inspect(|running| running.closed.cancel());
    }

    pub(super) fn running(&self) -> Option<Running> {
        self.running.lock().clone()
    }

    /// Sends a request, which fails if the port is closed in the meantime.
    pub(super) async fn call<T, F>(&self, request: impl FnOnce(Services, Caller) -> F) -> Result<T, ApiError>
    where
        F: Future<Output = Result<T, ApiError>>,
    {
        let Running { services, closed, .. } = self.running().ok_or(ApiError::NoLeader)?;
        closed.run_until_cancelled(Box::pin(request(services, Caller::default()))).await.ok_or(ApiError::Stopped)?
    }

    pub(super) async fn put(&self, key: &'static str, value: &str) -> Result<i64, ApiError> {
        let request = pb::PutRequest { key: key.into(), value: value.to_owned().into(), ..Default::default() };
        let put = self.call(|services, caller| async move { services.kv.put(&caller, request).await });
        Ok(put.await?.response.header.unwrap().revision)
    }

    /// Returns the revision of the store and the value of a key.
    pub(super) async fn get(&self, key: &'static str) -> Result<(i64, String), ApiError> {
        let request = pb::RangeRequest { key: key.into(), ..Default::default() };
        let mut read = self.call(|services, caller| async move { services.kv.range(&caller, &request).await }).await?;
        let mut value = String::new();
        read.cursor.next_chunk(1, &mut |kv| value = String::from_utf8_lossy(kv.value).into()).map_err(read_error)?;
        Ok((read.header.revision, value))
    }

    /// Returns the findings that `doctor` prints for the cluster.
    pub(super) async fn doctor(&self) -> String {
        let status = self.call(|services, caller| async move { services.status.cluster(&caller).await }).await;
        format!("{:?}", status.map(|(_, view)| view.findings(true)))
    }

    pub(super) fn dir(&self) -> PathBuf {
        self.settings.lock().data_dir.clone()
    }

    fn paths(&self, files: Files, suffix: &str) -> Vec<PathBuf> {
        let (dir, end) = if files == Files::Data { ("member/snap", "/db") } else { ("member/wal", ".wal") };
        let entries = fs::read_dir(self.dir().join(dir)).into_iter().flatten().flatten();
        entries
            .map(|entry| entry.path())
            .filter(|path| path.to_str().unwrap().ends_with(&[end, suffix].concat()))
            .collect()
    }

    /// Damages each copy of [`BALANCE`], or takes that damage back.
    pub(super) fn set_damaged(&self, files: Files, is_damaged: bool) {
        let (old, new) = if is_damaged { (BALANCE, FLIPPED) } else { (FLIPPED, BALANCE) };
        for path in self.paths(files, "") {
            let (bytes, file) = (fs::read(&path).unwrap(), fs::File::options().write(true).open(&path).unwrap());
            // The rest of a file is reserved space.
            for (at, _) in
                bytes.windows(old.len()).take(256 << 10).enumerate().filter(|(_, each)| *each == old.as_bytes())
            {
                file.write_all_at(new.as_bytes(), at as u64).unwrap();
            }
        }
    }

    pub(super) fn fail_reads(&self) {
        self.disk.fail(Fault::every(&[Call::Read], Failure::Errno(EIO)));
    }

    pub(super) fn hide(&self, files: Files) {
        self.paths(files, "").iter().for_each(|path| fs::rename(path, format!("{}.away", path.display())).unwrap());
    }

    /// Ends the read errors, and brings the hidden files back.
    pub(super) fn heal(&self) {
        self.disk.heal();
        for path in [Files::Data, Files::Log].into_iter().flat_map(|files| self.paths(files, ".away")) {
            fs::rename(&path, path.with_extension("")).unwrap();
        }
    }
}

pub(super) fn copy_dir(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap().flatten() {
        let (from, to) = (entry.path(), to.join(entry.file_name()));
        if from.is_dir() {
            copy_dir(&from, &to);
        } else {
            // The log may remove a temporary file in the meantime.
            drop(fs::copy(from, to));
        }
    }
}
