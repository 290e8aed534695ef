//! The plan of a repair in progress. Until the first snapshot has arrived, it overrides the flags of a first start,
//! which could create a second cluster.

use std::io;

use serde::{Deserialize, Serialize};

use super::{kept, record::Record, site::Site};
use crate::{
    base::config::{FirstStart, Settings},
    server::{
        data_dir,
        error::MemberError,
        layout::{DAMAGE_FILE, MEMBER_DIR, REPAIR_FILE},
        roster::{Roster, read_json, write_json},
    },
    store::disk::create_store_dir,
};

#[derive(Debug, Serialize, Deserialize)]
struct Plan {
    roster: Roster,
    /// Name that the directory with the damaged files gets.
    kept_as: String,
    damage: String,
    #[serde(default)]
    repairs: Record,
    /// True if the cluster has every write of the damaged files.
    #[serde(default)]
    is_dispensable: bool,
}

fn failed(site: &Site) -> impl Fn(io::Error) -> MemberError {
    move |source| MemberError::DataDir { path: site.config.data_dir.clone(), action: "repair", source }
}

/// Stores the plan, after the cluster has replaced this member.
pub(super) fn store(
    site: &Site,
    roster: Roster,
    damage: String,
    repairs: Record,
    is_dispensable: bool,
) -> Result<(), MemberError> {
    let (disk, data_dir) = (site.disk(), &site.config.data_dir);
    let kept_as = kept::new_name(disk, data_dir, roster.local_id).map_err(failed(site))?;
    let plan = Plan { roster, kept_as, damage, repairs, is_dispensable };
    create_store_dir(disk, data_dir, data_dir)
        .and_then(|()| write_json(disk, &data_dir.join(REPAIR_FILE), &plan))
        .map_err(failed(site))
}

/// Continues a repair, if one is in progress. Returns the settings with which the member then joins its cluster.
pub(in crate::server) fn resume(site: &Site) -> Result<Option<Settings>, MemberError> {
    let (disk, data_dir, failed) = (site.disk(), &site.config.data_dir, failed(site));
    let Some(plan) = read_json::<Plan>(disk, &data_dir.join(REPAIR_FILE)).map_err(&failed)? else { return Ok(None) };
    let (kept, _lock) = (data_dir.join(&plan.kept_as), data_dir::lock_existing(disk, data_dir)?);
    if !disk.exists(&kept.join(DAMAGE_FILE)).map_err(&failed)? {
        kept::set_aside(disk, &site.config, &kept, &plan.damage, plan.is_dispensable).map_err(&failed)?;
    }
    if !disk.exists(&Record::path(data_dir)).map_err(&failed)? {
        kept::make_room(&site.config, &kept);
        create_store_dir(disk, data_dir, &data_dir.join(MEMBER_DIR))
            .and_then(|()| site.set_record(plan.repairs))
            .map_err(&failed)?;
    }
    tracing::warn!(damage = plan.damage, damaged_files = %kept.display(), "repairing this member");
    let mut config = site.config.clone();
    config.initial_cluster = plan.roster.to_initial_cluster(&config.name);
    (config.peers.first_start, config.repairing_from) = (FirstStart::Join, Some(plan.roster.cluster_id));
    config.first_start_errors.clear();
    Ok(Some(config))
}

/// Ends a repair.
pub(in crate::server) fn remove(site: &Site) -> Result<(), MemberError> {
    let (disk, data_dir) = (site.disk(), &site.config.data_dir);
    disk.remove(&data_dir.join(REPAIR_FILE)).and_then(|()| disk.sync_dir(data_dir)).map_err(failed(site))
}
