//! Settings for the first start of a member. A member with data starts even if they are wrong, as in etcd.

use super::FlagError;
use crate::{
    base::{config::InitialCluster, sort},
    server::{
        flags::{
            serve::{ClusterState, PEER_URL_DEFAULT, ServeFlags},
            urls,
        },
        has_data,
    },
};

/// Returns the initial members. If the list does not fit this member and the member has data, corrects the list, and
/// also returns the reason why it allows no first start.
pub(super) fn initial_cluster(flags: &ServeFlags) -> Result<(InitialCluster, Option<FlagError>), FlagError> {
    let peer_urls = urls::url_list(&flags.initial_advertise_peer_urls);
    let mut peer_urls = peer_urls.map_err(|problem| FlagError { flag: "initial-advertise-peer-urls", problem })?;
    // As in etcd, the default list stands for this member alone, whatever its name is.
    let members =
        flags.initial_cluster.as_deref().filter(|list| list.strip_prefix("default=") != Some(PEER_URL_DEFAULT));
    // As in etcd, a member that joins need not repeat its URLs from the list. k3s relies on that.
    if flags.initial_cluster_state == ClusterState::Existing
        && peer_urls == [PEER_URL_DEFAULT]
        && let Some(listed) = members.and_then(|members| urls::member_list(members).ok()?.remove(&flags.name))
    {
        peer_urls = listed;
    }
    let error = match urls::initial_cluster(members, &flags.name, peer_urls.clone()) {
        Ok(cluster) => return Ok((cluster, None)),
        Err(problem) => FlagError { flag: "initial-cluster", problem },
    };
    if !has_data(&flags.data_dir) {
        return Err(error);
    }
    let mut cluster = members.and_then(|members| urls::member_list(members).ok()).unwrap_or_default();
    cluster.retain(|_, urls| !urls.iter().any(|url| peer_urls.contains(url)));
    sort::ascending(&mut peer_urls);
    cluster.insert(flags.name.clone(), peer_urls);
    Ok((cluster, Some(error)))
}
