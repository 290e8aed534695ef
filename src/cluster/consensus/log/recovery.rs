//! Recovery of a cluster that has lost its quorum permanently.

use std::io;

use openraft::{
    RaftLogReader as _,
    storage::{RaftLogStorage as _, RaftLogStorageExt as _},
};
use prost::Message as _;

use super::log_store::LogStore;
use crate::{
    base::{
        clock::SourcedTime,
        proto::revgatepb::{Beginning, Command, Extension, command::Request},
    },
    cluster::consensus::{
        batch::ProposalBatch,
        types::{Entry, Membership, Payload, Vote, log_id_of},
    },
    store::{members::FEATURE_LEVEL, mvcc::LogPosition},
};

/// Number of terms that a recovery skips. The lost members may have used terms that this member has never seen.
const SKIPPED_TERMS: u64 = 10_000;

pub(in crate::cluster::consensus) const NO_DATA: &str =
    "--force-new-cluster: this member has no data; correct --data-dir, or use another member";

/// Appends an entry that makes this member the only one, and one that makes the revision jump. Must be called before the
/// Raft library starts.
///
/// The member then commits all entries of its log, because any of them may contain acknowledged writes.
pub(in crate::cluster::consensus) async fn force_single_voter(
    mut log: LogStore,
    member_id: u64,
    now: SourcedTime,
) -> io::Result<()> {
    let last = log.last_position();
    if last.index == 0 {
        return Err(io::Error::other(NO_DATA));
    }
    let term = log.read_vote().await?.map_or(last.term, |vote| vote.leader_id.term) + SKIPPED_TERMS;
    log.save_vote(&Vote::new(term, member_id)).await?;
    let membership = Payload::Membership(Membership::new_with_defaults(vec![[member_id].into()], []));
    let jump = Payload::Normal(ProposalBatch::new(&[jump_command().encode_to_vec()], Vec::new(), Some(now.into())));
    let entries = [membership, jump].into_iter().zip(last.index + 1..);
    let entries =
        entries.filter_map(|(payload, index)| Some(Entry { log_id: log_id_of(LogPosition { term, index })?, payload }));
    log.blocking_append(Vec::from_iter(entries)).await.map_err(io::Error::other)?;
    tracing::warn!(
        "--force-new-cluster removed all other members, and ends the hold of an upgrade; restart without the flag before \
         you add members"
    );
    Ok(())
}

fn jump_command() -> Command {
    let request = Some(Request::FeatureLevelSet(FEATURE_LEVEL));
    let extension = Some(Box::new(Extension::of_beginning(Beginning::Forced)));
    Command { request, extension, ..Command::default() }
}
