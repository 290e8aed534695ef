//! Raises the feature level, which ends the way back to earlier releases.

use futures_util::future::join_all;

use super::{Caller, Core, WorkKind, command};
use crate::{
    apply::refused_while_following,
    error::ApiError,
    members::{FEATURE_LEVEL, Feature},
    proto::{
        peerpb::{self as pb, control_request::Request, control_response::Response},
        revgatepb::{Beginning, Command, Extension, command::Request as Change},
    },
};

pub(crate) const NO_WAY_BACK: &str = "this ends the way back to releases with a lower level";

impl Core {
    /// Asks a member for the highest feature level that it supports. Returns `None` if it does not respond.
    pub(crate) async fn feature_level_of(&self, id: u64) -> Option<u64> {
        if id == self.members.local_id() {
            return Some(FEATURE_LEVEL);
        }
        let response = self.consensus.ask(id, Request::FeatureLevel(pb::Empty {})).await?;
        Some(if let Response::FeatureLevel(level) = response { level } else { 1 })
    }

    /// Raises the level if a feature needs that. `cause` names the command or the setting for the log.
    pub(crate) async fn require(&self, feature: Feature, cause: &str) -> Result<(), ApiError> {
        if !self.members.allows(feature) {
            self.confirm(WorkKind::Control).await?;
        }
        if self.members.allows(feature) { Ok(()) } else { self.raise_level(feature.level(), None, cause).await }
    }

    /// Returns true if commands may have an extension. A followed etcd knows none.
    pub(crate) fn has_extensions(&self) -> bool {
        self.members.allows(Feature::Extensions) && self.source().is_none() && !self.members.follow.is_active()
    }

    /// Fails unless commands may have an extension. `cause` names the part of a request that needs one. Any client may
    /// send that request, so it does not end the hold after an upgrade.
    pub(crate) async fn require_extensions(&self, caller: &Caller, cause: &str) -> Result<(), ApiError> {
        if self.has_extensions() {
            return Ok(());
        }
        // This member may not have applied the rise of the level, or the takeover.
        Box::pin(self.confirm(WorkKind::Write)).await?;
        self.require_user(caller)?;
        if self.source().is_some() {
            return Err(refused_while_following(&format!("{cause} works only after revgate migrate finish")));
        }
        let level = Feature::Extensions.level();
        if self.members.is_new_store() {
            Box::pin(self.raise_level(level, None, cause)).await?;
        }
        if self.has_extensions() {
            return Ok(());
        }
        Err(ApiError::MembershipRefused(format!(
            "{cause} needs feature level {level}: upgrade all members, and run revgate upgrade finish"
        )))
    }

    /// Raises the level to the highest one that all members except `leaving` support. Fails if that is below `needed`.
    /// The caller must have confirmed the member list.
    pub(crate) async fn raise_level(&self, needed: u64, leaving: Option<u64>, cause: &str) -> Result<(), ApiError> {
        let is_new = self.members.is_new_store();
        // A store that begins with the opt-out must not lose its history if a later start lacks the flag.
        let is_created = self.members.is_created_store() && self.settings.compacts_before_full != Some(false);
        let (before, mut level) = (self.members.feature_level(), FEATURE_LEVEL);
        if before >= level {
            return Ok(());
        }
        let ids = self.consensus.membership().ok_or(ApiError::NoLeader)?.members.into_keys();
        let asked =
            ids.filter(|id| Some(*id) != leaving).map(|id| async move { (id, self.feature_level_of(id).await) });
        let refused = |reason| Err(ApiError::MembershipRefused(reason));
        for (id, supported) in join_all(asked).await {
            let name = self.members.get(id).map(|member| member.name).filter(|name| !name.is_empty());
            let name = name.unwrap_or_else(|| format!("{id:x}"));
            match supported {
                Some(supported) if supported >= needed => level = level.min(supported),
                // A removal skips unreachable members. Otherwise, two lost members would block each other's removal.
                None if leaving.is_some() => level = needed,
                Some(_) => return refused(format!("member {name} runs an older version: upgrade it first")),
                None => return refused(format!("the version of member {name} is unknown: start or remove it first")),
            }
        }
        if level > before {
            let extension = (is_created && level >= Feature::Beginnings.level())
                .then(|| Box::new(Extension::of_beginning(Beginning::Created)));
            self.enter(WorkKind::Control).await?;
            self.consensus.propose(Command { extension, ..command(None, Change::FeatureLevelSet(level)) }).await?;
            // An older release then names the level, before it fails on an entry that it cannot decode.
            self.flush().await?;
            if is_new {
                tracing::info!(feature_level = level, "raised the feature level of the cluster");
            } else {
                tracing::warn!(feature_level = level, cause, "raised the feature level of the cluster: {NO_WAY_BACK}");
            }
        }
        Ok(())
    }
}
