//! Permissions of the watches of one stream.
//!
//! Permissions are checked when a watch is created, as in etcd, and again before a delivery if users or roles have
//! changed, or if authentication was enabled or disabled. A watch ends when its user loses the permission to read its
//! range, when the password of the user is changed, or when the user is deleted. It does not end when the token
//! expires, unless an OIDC issuer has signed that token.

use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
};

use super::Refusal;
use crate::{
    base::error::ApiError,
    cluster::node::{Caller, Core, WorkKind},
    store::{
        auth::Identity,
        mvcc::{KeyRange, Selection, selected_ranges},
        watch::WatchKey,
    },
};

/// Watches that may receive events, by serial number. The watch ID is not unique: it may be used again before the
/// client has read that the previous watch ended.
#[derive(Debug, Default)]
pub(super) struct PermittedWatches {
    watches: HashMap<u64, PermittedWatch>,
    /// Revoked watches whose client has not received the end yet.
    ending: BTreeSet<u64>,
    /// Generation of the permissions when all watches were last checked.
    generation: u64,
    /// The last error that has ended a watch or the login. Boxed, because every idle stream has this field.
    pub(super) revocation: Option<Box<ApiError>>,
}

#[derive(Debug)]
struct PermittedWatch {
    id: i64,
    range: KeyRange,
    selection: Option<Arc<Selection>>,
    /// The user that created the watch, and the auth revision at which it was identified.
    identity: Identity,
}

impl PermittedWatches {
    /// Creates a watch with `create` if the caller may read its range, or all ranges of its selection.
    pub(super) fn create(
        &mut self,
        core: &Core,
        caller: &Caller,
        range: KeyRange,
        selection: Option<Arc<Selection>>,
        create: impl FnOnce() -> Result<WatchKey, Refusal>,
    ) -> Result<(), Refusal> {
        let permit = || {
            let (identity, permissions) = core.authorize(WorkKind::Watch, caller)?;
            selected_ranges(&range, selection.as_ref()).iter().try_for_each(|range| permissions.check_read(range))?;
            Ok((identity, permissions.generation()))
        };
        let (identity, generation) = permit().map_err(Refusal::Denied)?;
        let WatchKey { id, serial } = create()?;
        self.generation = if self.watches.is_empty() { generation } else { self.generation.min(generation) };
        self.watches.insert(serial, PermittedWatch { id, range, selection, identity });
        Ok(())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.watches.is_empty()
    }

    pub(super) fn contains(&self, serial: u64) -> bool {
        self.watches.contains_key(&serial)
    }

    pub(super) fn remove(&mut self, serial: u64) {
        self.watches.remove(&serial);
        self.ending.remove(&serial);
    }

    /// Returns true while a client may lack events of a watch that it believes to be running.
    pub(super) fn has_ending(&self) -> bool {
        !self.ending.is_empty()
    }

    /// Removes the watches whose permission was revoked. Returns them, with the reason for the client.
    pub(super) fn take_revoked(&mut self, core: &Core, caller: &Caller) -> Vec<(WatchKey, String)> {
        let generation = core.admit(WorkKind::Identify).map_or(u64::MAX, |state| state.auth.generation());
        if generation == self.generation {
            return Vec::new();
        }
        self.generation = generation;
        let mut revoked = Vec::new();
        self.watches.retain(|serial, watch| match watch.check(core, caller) {
            Ok(()) => true,
            Err(error) => {
                self.ending.insert(*serial);
                revoked.push((WatchKey { id: watch.id, serial: *serial }, reason(&error)));
                self.revocation = Some(Box::new(error));
                false
            }
        });
        revoked
    }
}

impl PermittedWatch {
    fn check(&mut self, core: &Core, caller: &Caller) -> Result<(), ApiError> {
        if self.identity.user.is_empty() {
            // The watch was created while authentication was off.
            self.identity = core.identify(caller)?;
        }
        let permissions = core.admit(WorkKind::Identify)?.auth.watch_permissions(&self.identity)?;
        selected_ranges(&self.range, self.selection.as_ref()).iter().try_for_each(|range| permissions.check_read(range))
    }
}

/// Formats a refusal as etcd does: as the text of a gRPC error in Go.
pub(super) fn reason(error: &ApiError) -> String {
    format!("rpc error: code = {} desc = {error}", error.code().name())
}
