//! The steps `copy` and `move`.

use std::collections::HashSet;

use bytes::Bytes;
use serde::Deserialize;

use super::{Step, quoted, range};
use crate::base::proto::{
    etcdserverpb::TxnRequest,
    revgatepb::{CopyRequest, copy_request},
};

/// The treatment of source keys that have a lease.
#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Leases {
    Keep,
    Drop,
    DropEnded,
}

impl Step {
    /// Returns true if the step has a field that only a copy or a move can have.
    pub(super) fn has_copy_field(&self) -> bool {
        let has_destination = self.to.is_some() || self.to64.is_some();
        has_destination || self.replace.is_some() || self.has_copy_only_field()
    }

    fn has_copy_only_field(&self) -> bool {
        self.revision.is_some() || self.leases.is_some() || self.except.is_some()
    }

    /// Converts a copy or a move of `source`, which is the content of that field.
    pub(super) fn into_copy(self, source: String, is_move: bool) -> Result<CopyRequest, String> {
        if is_move && self.has_copy_only_field() {
            return Err(
                "only a copy has revision, leases and except: a move takes all current keys, with their leases".into(),
            );
        }
        if self.to.is_none() && self.to64.is_none() {
            return Err("a copy and a move need a destination in the field to".into());
        }
        let (source, destination) = (range(source, self.key64)?.0, range(self.to.unwrap_or_default(), self.to64)?.0);
        let revision = match self.revision {
            Some(..=0) => return Err("the revision of a copy must be at least 1: omit it for the current keys".into()),
            revision => revision.unwrap_or(0),
        };
        check_names(&source, &destination, revision)?;
        if self.except.is_some() && !source.ends_with(b"/") {
            return Err(format!("{} is no folder, so its copy cannot have except", quoted(&source)));
        }
        let leases = match self.leases {
            None if is_move => copy_request::Leases::Keep,
            None => copy_request::Leases::Refuse,
            Some(Leases::Keep) => copy_request::Leases::Keep,
            Some(Leases::Drop) => copy_request::Leases::Drop,
            Some(Leases::DropEnded) => copy_request::Leases::DropEnded,
        };
        let (replace, leases) = (self.replace.unwrap_or(false), leases.into());
        let mut copy = CopyRequest { source, destination, revision, replace, is_move, leases, ..Default::default() };
        copy.set_except(self.except.into_iter().flatten().map(Bytes::from).collect());
        Ok(copy)
    }
}

/// Fails if `unchanged_since` names a copied folder only without its slash. That is a key, and guards nothing.
pub(super) fn check_guards(request: &TxnRequest) -> Result<(), String> {
    let guards = request.compare.iter().filter(|compare| compare.is_unchanged_since());
    let guarded: HashSet<&[u8]> = guards.map(|compare| &compare.key[..]).collect();
    let mut names = request.copies().flat_map(|copy| [&copy.source[..], &copy.destination[..]]);
    let lacks_slash =
        |name: &&[u8]| name.strip_suffix(b"/").is_some_and(|key| guarded.contains(key) && !guarded.contains(name));
    match names.find(lacks_slash) {
        Some(folder) => Err(format!("unchanged_since names the folder {} without its slash: add it", quoted(folder))),
        None => Ok(()),
    }
}

fn check_names(source: &[u8], destination: &[u8], revision: i64) -> Result<(), String> {
    let is_folder = source.ends_with(b"/");
    let reason = if is_folder != destination.ends_with(b"/") {
        "one is a key, and one is a folder, because it ends in a slash: name two keys, or two folders"
    } else if source == destination && revision == 0 {
        "they are the same: choose another destination, or copy from an old revision"
    } else if source != destination && is_folder && (source.starts_with(destination) || destination.starts_with(source))
    {
        "one folder lies inside the other: choose a destination beside the source"
    } else {
        return Ok(());
    };
    Err(format!("{} cannot go to {}, since {reason}", quoted(source), quoted(destination)))
}
