//! The first start of a cluster with several members.
//!
//! A member's id depends only on its flags, so a member that has lost its disk could rejoin under the same id, without
//! its votes and log entries. To detect this, each data dir gets a random number, called its incarnation. Before a
//! member creates its log, it fetches and stores the incarnations of all peers. The member refuses to start if a peer
//! has recorded a different incarnation for it.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use futures_util::future::try_join_all;
use prost::Message as _;
use tokio::time::{Instant, sleep, timeout};

use super::error::ServerError;
use crate::{
    api::PeerServer,
    apply::ReplicatedState,
    consensus::{ConsensusError, Transport},
    disk::{self, Disk, OpenMode},
    members::Member,
    mvcc::LogPosition,
    proto::peerpb::{
        BootstrapRecord, ControlRequest, ControlResponse, Empty, control_request::Request, control_response::Response,
    },
    wal::Wal,
};

const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// Time limit of one attempt, and interval between the log messages about a member that does not respond.
const ATTEMPT_MAX: Duration = Duration::from_secs(5);
const RECORD_BYTES_MAX: u64 = 64 << 10;

/// Passes the record of this member to the peer server. At the first start, waits until all members have responded.
pub(super) async fn run(
    disk: &Arc<dyn Disk>,
    wal_dir: &Path,
    state: &ReplicatedState,
    peers: &PeerServer,
) -> Result<(), ServerError> {
    // The record is in the directory of the log, so that it is lost together with the log.
    let file = RecordFile { disk: &**disk, path: wal_dir.join("bootstrap") };
    let failed =
        |source| ServerError::DataDir { path: wal_dir.to_owned(), action: "use the file `bootstrap` in", source };
    let stored = file.read().map_err(failed)?;
    let is_unused = [LogPosition::default(), LogPosition::RESTORED].contains(&state.store.durable_position());
    if !is_unused || Wal::exists(&**disk, wal_dir).map_err(ConsensusError::Wal)? {
        stored.into_iter().for_each(|record| peers.set_bootstrap_record(record));
        return Ok(());
    }
    let local_id = state.members.local_id();
    let own =
        stored.and_then(|record| record.incarnations.get(&local_id).copied()).unwrap_or_else(|| fastrand::u64(..));
    let mut record =
        BootstrapRecord { incarnations: [(local_id, own)].into(), data_hash: state.store.hash_keys(0)?.hash };
    file.write(&record).map_err(failed)?;
    peers.set_bootstrap_record(record.clone());

    let (transport, data_hash) = (peers.transport(), record.data_hash);
    let others = state.members.list().into_iter().filter(|member| member.id != local_id);
    let check = async |member: Member| {
        let other = wait_for_record(&*transport, &member).await;
        match other.incarnations.get(&local_id) {
            Some(known) if *known != own => Err(ServerError::DataLost { witness: member.name }),
            _ if other.data_hash != data_hash => Err(ServerError::DataDiffers { other: member.name }),
            _ => Ok((member.id, other.incarnations.get(&member.id).copied().unwrap_or_default())),
        }
    };
    record.incarnations.extend(try_join_all(others.map(&check)).await?);
    file.write(&record).map_err(failed)?;
    peers.set_bootstrap_record(record);
    Ok(())
}

async fn wait_for_record(transport: &dyn Transport, member: &Member) -> BootstrapRecord {
    let mut report_at = Instant::now();
    loop {
        let request = ControlRequest { request: Some(Request::Bootstrap(Empty {})) };
        let error = match timeout(ATTEMPT_MAX, transport.control(member.id, request)).await {
            Ok(Ok(ControlResponse { response: Some(Response::Bootstrap(record)) })) => return record,
            Ok(Ok(_)) => "unexpected response".to_owned(),
            Ok(Err(error)) => error.to_string(),
            Err(_) => "no response".to_owned(),
        };
        if Instant::now() >= report_at {
            tracing::warn!(member = member.name, error, "waiting for a member: the first start needs all members");
            report_at = Instant::now() + ATTEMPT_MAX;
        }
        sleep(RETRY_INTERVAL).await;
    }
}

struct RecordFile<'a> {
    disk: &'a dyn Disk,
    path: PathBuf,
}

impl RecordFile<'_> {
    fn read(&self) -> io::Result<Option<BootstrapRecord>> {
        if !self.disk.exists(&self.path)? {
            return Ok(None);
        }
        let file = self.disk.open(&self.path, OpenMode::Read)?;
        let mut encoded = vec![0; file.len()?.min(RECORD_BYTES_MAX) as usize];
        file.read_exact_at(&mut encoded, 0)?;
        Ok(Some(BootstrapRecord::decode(&encoded[..])?))
    }

    fn write(&self, record: &BootstrapRecord) -> io::Result<()> {
        let new = self.path.with_extension("new");
        self.disk.open(&new, OpenMode::CreateOrTruncate)?.write_all_at(&record.encode_to_vec(), 0)?;
        disk::durable_rename(self.disk, &new, &self.path)
    }
}
