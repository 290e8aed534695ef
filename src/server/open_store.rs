//! Refuses the start of a member whose listeners need a login that its store does not have.
//!
//! A rolling upgrade then stops at its first member, instead of locking all clients out. A member that cannot tell
//! starts, and refuses each such client.

use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::error::MemberError;
use crate::cluster::node::{Core, WorkKind};

/// Longest wait for the current users of the cluster. The member has already waited for a leader.
const WAIT_MAX: Duration = Duration::from_secs(3);
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// Fails if the store is known to be open, and `may_refuse` is true. Otherwise only warns.
pub(super) async fn check(core: &Core, may_refuse: bool) -> Result<(), MemberError> {
    let settings = &core.settings;
    let Some(listener) = settings.listener_that_needs_login() else { return Ok(()) };
    let mut is_current = false;
    let learn = async {
        // A copy gets the users of etcd a moment after it has connected.
        while !core.has_authentication() && (!is_current || settings.follow.is_some()) {
            is_current = core.confirm(WorkKind::Identify).await.is_ok();
            sleep(RETRY_PAUSE).await;
        }
    };
    drop(timeout(WAIT_MAX, learn).await);
    if core.has_authentication() {
        return Ok(());
    }
    let (url, advice) = (listener.url.clone(), settings.login_advice());
    if is_current && may_refuse {
        return Err(MemberError::OpenStore { url, advice });
    }
    tracing::warn!(url, advice, "refusing the clients of a listener until the cluster has authentication");
    Ok(())
}
