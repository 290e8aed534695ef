//! A copy of the member list outside the data file, so that a member with a damaged file still finds its cluster.

use std::{io, path::Path, sync::Arc};

use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::{
    identity,
    layout::{DB_FILE, MEMBER_DIR, ROSTER_FILE},
};
use crate::{
    base::config::{InitialCluster, Settings},
    store::{
        bolt::Db,
        disk::{self, Disk, OpenMode},
        members::{Member, Members},
    },
};

const ROSTER_BYTES_MAX: u64 = 1 << 20;

/// The members of a cluster, as one of them knows them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Roster {
    pub(super) cluster_id: u64,
    pub(super) local_id: u64,
    pub(super) members: Vec<Member>,
}

impl Roster {
    /// Returns `None` while the member waits for its first snapshot.
    pub(super) fn of(members: &Members) -> Option<Roster> {
        let roster = Roster { cluster_id: members.cluster_id(), local_id: members.local_id(), members: members.list() };
        (!members.voters().is_empty() && roster.local().is_some()).then_some(roster)
    }

    /// Reads the members from the copy, or else from the data file, or else from the flags.
    pub(super) fn find(disk: &Arc<dyn Disk>, config: &Settings) -> Option<Roster> {
        let member_dir = config.data_dir.join(MEMBER_DIR);
        let in_data_file = || identity::stored(&Db::open_read_only(disk, &member_dir.join(DB_FILE)).ok()?, config);
        let copy = read_json(&**disk, &member_dir.join(ROSTER_FILE)).ok().flatten();
        copy.filter(|copy: &Roster| copy.local().is_some())
            .or_else(|| Roster::of(&in_data_file()?))
            .or_else(|| Roster::of(&identity::configured(config)))
    }

    pub(super) fn write(&self, disk: &dyn Disk, data_dir: &Path) -> io::Result<()> {
        write_json(disk, &data_dir.join(MEMBER_DIR).join(ROSTER_FILE), self)
    }

    pub(super) fn local(&self) -> Option<&Member> {
        self.members.iter().find(|member| member.id == self.local_id)
    }

    /// Returns true if the flags give none of the peer URLs that this member is listed with.
    pub(super) fn has_other_urls(&self, config: &Settings) -> bool {
        let configured = config.initial_cluster.get(&config.name);
        self.local().zip(configured).is_some_and(|(local, urls)| !urls.iter().any(|url| local.peer_urls.contains(url)))
    }

    /// Gives this member the peer URLs of its flags. Returns false if they are nothing new.
    pub(super) fn adopt_urls(&mut self, config: &Settings) -> bool {
        let urls = config
            .initial_cluster
            .get(&config.name)
            .filter(|_| config.peers.has_advertised_urls && self.has_other_urls(config));
        let local = self.members.iter_mut().find(|member| member.id == self.local_id);
        local.zip(urls).map(|(local, urls)| local.peer_urls.clone_from(urls)).is_some()
    }

    pub(super) fn has_other_voters(&self) -> bool {
        self.members.iter().any(|member| member.id != self.local_id && !member.is_learner)
    }

    /// Returns the members as `--initial-cluster` would list them for the member with the name `local_name`.
    pub(super) fn to_initial_cluster(&self, local_name: &str) -> InitialCluster {
        let is_unique = |name: &str| {
            !name.is_empty()
                && name != local_name
                && self.members.iter().filter(|other| other.name == name).count() == 1
        };
        let name = |member: &Member| match &member.name {
            _ if member.id == self.local_id => local_name.to_owned(),
            name if is_unique(name) => name.clone(),
            _ => format!("{:x}", member.id),
        };
        self.members.iter().map(|member| (name(member), member.peer_urls.clone())).collect()
    }
}

/// Reads a small file. Returns `None` if it does not exist.
pub(super) fn read_json<T: DeserializeOwned>(disk: &dyn Disk, path: &Path) -> io::Result<Option<T>> {
    // The start explains a wrong path.
    if !disk
        .exists(path)
        .or_else(|error| if disk::is_failed_read("reading", &error) { Err(error) } else { Ok(false) })?
    {
        return Ok(None);
    }
    let file = disk.open(path, OpenMode::Read)?;
    let mut bytes = vec![0; file.len()?.min(ROSTER_BYTES_MAX) as usize];
    file.read_exact_at(&mut bytes, 0)?;
    Ok(Some(serde_json::from_slice(&bytes)?))
}

/// Durably replaces a small file.
pub(super) fn write_json(disk: &dyn Disk, path: &Path, value: &impl Serialize) -> io::Result<()> {
    let new = path.with_extension("new");
    disk.open(&new, OpenMode::CreateOrTruncate)?.write_all_at(&serde_json::to_vec(value)?, 0)?;
    disk::durable_rename(disk, &new, path)
}
