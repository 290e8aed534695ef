//! Raises the feature level, which ends the way back to the releases below it.
//!
//! A majority suffices for the rise to the minimum, because no older release can take part in the cluster anyway. The
//! rise to the maximum locks out the previous release, so it needs every member.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use tokio::time::timeout;

use super::{Caller, Core, WorkKind, command};
use crate::{
    base::{
        error::ApiError,
        proto::{
            peerpb::{self as pb, control_request::Request, control_response::Response},
            revgatepb::{Beginning, Command, Extension, command::Request as Change},
        },
    },
    store::{
        apply::refused_while_following,
        members::{FEATURE_LEVEL, FEATURE_LEVEL_MIN, Feature},
    },
};

impl Core {
    /// Asks a member for the highest feature level that it supports. Returns `None` if it does not respond.
    pub(crate) async fn feature_level_of(&self, id: u64) -> Option<u64> {
        if id == self.members.local_id() {
            return Some(FEATURE_LEVEL);
        }
        match self.consensus.ask(id, Request::FeatureLevel(pb::Empty {})).await? {
            Response::FeatureLevel(level) => Some(level),
            _ => None,
        }
    }

    /// Returns true if commands may have an extension. A followed etcd knows none.
    pub(crate) fn has_extensions(&self) -> bool {
        self.source().is_none() && !self.members.follow.is_active()
    }

    /// Returns the reason why commands cannot use a feature of the extensions, as the end of "is not supported".
    pub(crate) async fn obstacle_to(
        &self,
        feature: Feature,
        caller: &Caller,
    ) -> Result<Option<&'static str>, ApiError> {
        if self.has_extensions() && self.members.allows(feature) {
            return Ok(None);
        }
        // This member may not have applied the takeover or the rise, and a new store rises with its first write.
        Box::pin(self.confirm(WorkKind::Write)).await?;
        self.require_user(caller)?;
        if !self.has_extensions() {
            return Ok(Some("while the cluster follows an etcd"));
        }
        Box::pin(self.reach_min_level()).await?;
        Ok((!self.members.allows(feature)).then_some("until the upgrade has ended: see revgate status"))
    }

    /// Fails unless commands may have an extension. `cause` names the part of a request that needs one.
    pub(crate) async fn require_extensions(&self, caller: &Caller, cause: &str) -> Result<(), ApiError> {
        if self.has_extensions() {
            return Ok(());
        }
        // This member may not have applied the takeover.
        Box::pin(self.confirm(WorkKind::Write)).await?;
        self.require_user(caller)?;
        if self.has_extensions() {
            return Ok(());
        }
        Err(refused_while_following(&format!("{cause} works only after revgate migrate finish")))
    }

    /// Raises the level of an older store to the minimum, and that of a new store as far as its running members allow.
    pub(crate) async fn reach_min_level(&self) -> Result<(), ApiError> {
        if self.members.has_min_level() {
            return Ok(());
        }
        // This member may not have applied the rise, or the current membership.
        self.confirm(WorkKind::Control).await?;
        let raise = async {
            let _raising = self.raising_level.lock().await;
            if self.members.has_min_level() { Ok(()) } else { self.raise_with_majority().await }
        };
        timeout(self.request_timeout, raise).await.map_err(|_| ApiError::Timeout)?
    }

    /// Raises the level to that of this release, if all members support it. `cause` names the command or the setting for
    /// the log. The caller must have confirmed the member list.
    pub(crate) async fn reach_max_level(&self, cause: &str) -> Result<(), ApiError> {
        self.reach_min_level().await?;
        if self.members.feature_level() >= FEATURE_LEVEL {
            return Ok(());
        }
        for (id, supported) in self.supported_levels().await? {
            let name = self.members.name_of(id);
            let problem = match supported {
                Some(FEATURE_LEVEL..) => continue,
                Some(_) => format!("member {name} runs an older version: upgrade it first"),
                None => format!("the version of member {name} is unknown: start or remove it first"),
            };
            return Err(ApiError::MembershipRefused(problem));
        }
        self.commit_level(FEATURE_LEVEL, None).await?;
        // An older release then names the level, before it fails on an entry that it cannot decode.
        self.flush().await?;
        log_end_of_way_back(FEATURE_LEVEL, cause);
        Ok(())
    }

    async fn raise_with_majority(&self) -> Result<(), ApiError> {
        let (answers, voters) = (self.supported_levels().await?, self.members.voters());
        let supported_by = |id: &u64| answers.get(id).copied().flatten().filter(|level| *level >= FEATURE_LEVEL_MIN);
        if self.members.has_min_level() {
            // Another member was faster.
            return Ok(());
        }
        // A leader of the previous release could commit the rise with older members, and would then lose its quorum.
        if voters.iter().filter_map(supported_by).count() <= voters.len() / 2 {
            return Err(ApiError::UnhealthyCluster);
        }
        // A restart can interrupt the first start of a store.
        if self.members.is_new_store() || (self.members.feature_level() == 1 && self.is_unused()) {
            let level = answers.keys().filter_map(supported_by).fold(FEATURE_LEVEL, u64::min);
            self.commit_level(level, self.beginning(level)).await?;
            tracing::info!(feature_level = level, "raised the feature level of the cluster");
        } else {
            self.commit_level(FEATURE_LEVEL_MIN, None).await?;
            log_end_of_way_back(FEATURE_LEVEL_MIN, "this release writes at no lower level");
        }
        // On a full disk, the flush may need the delete that is waiting for this rise.
        self.state.store.flush(Box::new(drop));
        Ok(())
    }

    /// Returns the beginning that a new store records with its first level.
    fn beginning(&self, level: u64) -> Option<Beginning> {
        let is_created = self.members.is_created_store() && self.state.store.revision() == 1;
        // A store that begins with the opt-out must not lose its history if a later start lacks the flag.
        let compacts = self.settings.compacts_before_full != Some(false);
        (is_created && compacts && level >= Feature::Beginnings.level()).then_some(Beginning::Created)
    }

    /// Returns the result of [`Core::feature_level_of`] for each member, by id.
    async fn supported_levels(&self) -> Result<BTreeMap<u64, Option<u64>>, ApiError> {
        let ids = self.consensus.membership().ok_or(ApiError::NoLeader)?.members.into_keys();
        let asked = ids.map(|id| async move { (id, self.feature_level_of(id).await) });
        Ok(join_all(asked).await.into_iter().collect())
    }

    async fn commit_level(&self, level: u64, beginning: Option<Beginning>) -> Result<(), ApiError> {
        let extension = beginning.map(|beginning| Box::new(Extension::of_beginning(beginning)));
        self.enter(WorkKind::Control).await?;
        self.consensus.propose(Command { extension, ..command(None, Change::FeatureLevelSet(level)) }).await.map(drop)
    }
}

fn log_end_of_way_back(feature_level: u64, cause: &str) {
    tracing::warn!(
        feature_level,
        cause,
        "raised the feature level of the cluster: this ends the way back to releases with a lower level"
    );
}
