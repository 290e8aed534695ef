//! Replaces the damaged files of a member with the data of its cluster.
//!
//! The member may have lost votes and acknowledged entries, so it needs a new id. It changes no file until the leader
//! has replaced it with a learner, which proves that the others are an intact majority. It then stores a plan, sets its
//! files aside, and starts like a member that joins. Until the first snapshot has arrived, the plan overrides the flags
//! of a first start, which could create a second cluster.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, SystemTime},
};

use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout};

use super::{
    data_dir,
    error::ServerError,
    host::Host,
    layout::{self, DAMAGE_FILE, DB_FILE, MEMBER_DIR, REMOVED_MEMBER_PREFIX, REPAIR_FILE},
    roster::{Roster, read_json, write_json},
    tls,
    wal_link::{self, Link},
};
use crate::{
    config::{FirstStart, Settings},
    disk::{Disk, OpenMode, create_dir_durably},
    members::Members,
    metrics::Metrics,
    proto::peerpb::{JoinRequest, control_response::Response, join_request::Repair},
};

/// Number of damaged copies that a member keeps. More could fill its disk.
const KEPT_COPIES_MAX: usize = 2;
/// Interval between log messages while no repair is possible.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);

/// A repair in progress.
#[derive(Debug, Serialize, Deserialize)]
struct Plan {
    roster: Roster,
    /// Name that the directory with the damaged files gets.
    kept_as: String,
    damage: String,
}

fn failed(data_dir: &Path) -> impl Fn(io::Error) -> ServerError {
    move |source| ServerError::DataDir { path: data_dir.to_owned(), action: "repair", source }
}

/// Waits until the cluster has replaced this member, and stores the plan for the next start.
pub(super) async fn begin(
    host: &dyn Host,
    config: &Settings,
    roster: Roster,
    damage: String,
) -> Result<(), ServerError> {
    if !config.integrity.repairs {
        return Err(ServerError::NeedsRepair { damage });
    }
    let (disk, data_dir, failed) = (host.disk(), &config.data_dir, failed(&config.data_dir));
    let _lock = data_dir::lock_existing(&**disk, data_dir)?;
    let id = ask_for_new_id(host, config, &roster, &damage).await?;
    let mut kept_as = format!("{REMOVED_MEMBER_PREFIX}{:x}", roster.local_id);
    // The former id is a guess if the roster comes from the flags.
    if disk.exists(&data_dir.join(&kept_as)).map_err(&failed)? {
        kept_as += &format!("-{id:x}");
    }
    create_dir_durably(&**disk, data_dir).map_err(&failed)?;
    write_json(&**disk, &data_dir.join(REPAIR_FILE), &Plan { roster, kept_as, damage }).map_err(failed)
}

async fn ask_for_new_id(host: &dyn Host, config: &Settings, roster: &Roster, damage: &str) -> Result<u64, ServerError> {
    tls::create_for_peers(config)?;
    let members = Arc::new(Members::new(roster.cluster_id, roster.local_id, roster.members.clone()));
    let server = host.start_peers(members, config, &Metrics::new())?;
    let request = JoinRequest {
        name: config.name.clone(),
        peer_urls: roster.local().map(|local| local.peer_urls.clone()).unwrap_or_default(),
        cluster_token: config.initial_cluster_token.clone(),
        listed_urls: roster.members.iter().flat_map(|member| member.peer_urls.clone()).collect(),
        repair: Some(Repair { cluster_id: roster.cluster_id, may_rejoin: config.peers.rejoin }),
        incarnation: 0,
    };
    let (limit, mut report_at) = (config.request_timeout() + config.election_timeout, Instant::now());
    loop {
        let mut refusals = Vec::new();
        for other in roster.members.iter().filter(|member| member.id != roster.local_id) {
            let refusal = match timeout(limit, server.join(other.id, request.clone())).await {
                Ok(Ok(response)) => match response.response {
                    Some(Response::Membership(ids)) => return Ok(ids.member_id),
                    Some(Response::Refusal(refusal)) => refusal.detail,
                    _ => "unexpected response".into(),
                },
                Ok(Err(error)) => error.to_string(),
                Err(_) => "no response".into(),
            };
            refusals.push(format!("{}: {refusal}", other.name));
        }
        if Instant::now() >= report_at {
            tracing::warn!(
                damage,
                refusals = refusals.join("; "),
                "waiting for an intact majority to repair this member; if there is none, see \"No intact majority\" in \
                 docs/damage.md"
            );
            report_at = Instant::now() + REPORT_INTERVAL;
        }
        sleep(config.election_timeout / 4).await;
    }
}

/// Continues a repair, if one is in progress. Returns the settings with which the member then joins its cluster.
pub(super) fn resume(disk: &dyn Disk, config: &Settings) -> Result<Option<Settings>, ServerError> {
    let (data_dir, failed) = (&config.data_dir, failed(&config.data_dir));
    let Some(plan) = read_json::<Plan>(disk, &data_dir.join(REPAIR_FILE)).map_err(&failed)? else { return Ok(None) };
    let kept = data_dir.join(&plan.kept_as);
    if !disk.exists(&kept.join(DAMAGE_FILE)).map_err(&failed)? {
        let _lock = data_dir::lock_existing(disk, data_dir)?;
        set_aside(disk, config, &kept, &plan.damage).map_err(&failed)?;
        remove_old_copies(disk, config, &kept);
    }
    tracing::warn!(damage = plan.damage, damaged_files = %kept.display(), "repairing this member");
    let mut config = config.clone();
    config.initial_cluster = plan.roster.to_initial_cluster(&config.name);
    // With `rejoin`, the member also continues if its learner was replaced in the meantime.
    (config.peers.first_start, config.peers.rejoin) = (FirstStart::Join, true);
    config.first_start_errors.clear();
    Ok(Some(config))
}

fn set_aside(disk: &dyn Disk, config: &Settings, kept: &Path, damage: &str) -> io::Result<()> {
    let member_dir = config.data_dir.join(MEMBER_DIR);
    // The start would move a separate log only if the old data dir still links to it.
    if let Some(wal_dir) = config.wal_dir.as_ref().filter(|dir| !dir.starts_with(&member_dir))
        && Link::to_data(disk, wal_dir)?.is_some_and(|owner| owner.path == layout::resolve(&config.data_dir))
    {
        wal_link::set_log_aside(disk, wal_dir, kept)?;
    }
    if !disk.exists(kept)? && disk.exists(&member_dir)? {
        disk.rename(&member_dir, kept)?;
    }
    create_dir_durably(disk, kept)?;
    let note = disk.open(&kept.join(DAMAGE_FILE), OpenMode::CreateOrTruncate)?;
    note.write_all_at(format!("{damage}\n").as_bytes(), 0)?;
    note.sync_all()?;
    disk.sync_dir(kept)
}

/// Ends a repair, after the member has received its data.
pub(super) fn finish(disk: &dyn Disk, data_dir: &Path) -> Result<(), ServerError> {
    disk.remove(&data_dir.join(REPAIR_FILE)).and_then(|()| disk.sync_dir(data_dir)).map_err(failed(data_dir))
}

/// Returns the directories with damaged files, each with the time of its repair, newest first.
pub(super) fn kept_copies(data_dir: &Path) -> Vec<(SystemTime, PathBuf)> {
    let entries = fs::read_dir(data_dir).into_iter().flatten().flatten();
    let removed = entries.filter(|entry| entry.file_name().to_string_lossy().starts_with(REMOVED_MEMBER_PREFIX));
    let with_time = |dir: PathBuf| Some((fs::metadata(dir.join(DAMAGE_FILE)).ok()?.modified().ok()?, dir));
    let mut copies: Vec<_> = removed.filter_map(|entry| with_time(entry.path())).collect();
    copies.sort_unstable_by(|a, b| b.cmp(a));
    copies
}

/// Removes the oldest copies. Keeps only the `newest` one if the new data file might otherwise not fit.
fn remove_old_copies(disk: &dyn Disk, config: &Settings, newest: &Path) {
    let file = disk.open(&newest.join(DB_FILE), OpenMode::Read);
    let is_short = file.and_then(|file| Ok(file.free_disk_bytes()? / 2 < file.len()?)).unwrap_or(false);
    let older = kept_copies(&config.data_dir).into_iter().filter(|(_, dir)| dir != newest);
    for (_, dir) in older.skip(if is_short { 0 } else { KEPT_COPIES_MAX - 1 }) {
        let log = config.wal_dir.as_ref().zip(dir.file_name()).map(|(wal_dir, name)| wal_dir.join(name));
        for dir in log.into_iter().filter(|log| log.exists()).chain([dir]) {
            match fs::remove_dir_all(&dir) {
                Ok(()) => tracing::info!(dir = %dir.display(), "removed the damaged files of an earlier repair"),
                Err(error) => tracing::warn!(dir = %dir.display(), %error, "failed to remove old damaged files"),
            }
        }
    }
}
