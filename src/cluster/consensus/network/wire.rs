//! Converts between the types of the Raft library and the messages that members exchange.

use std::io;

use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult, ConflictHint, VoteRequest, VoteResponse};

use super::transport::HintedResponse;
use crate::{
    base::{
        error::ApiError,
        proto::peerpb::{self as pb, append_response::Outcome, control_response::Response, refusal::Reason},
    },
    cluster::consensus::types::{
        LeaderId, LogId, TypeConfig, Vote, decode_entry, encode_entry, log_id_of, position_of,
    },
    store::{mvcc::LogPosition, wal::LogEntry},
};

pub(in crate::cluster::consensus) fn write_vote(vote: Vote) -> pb::Vote {
    pb::Vote { term: vote.leader_id.term, candidate: vote.leader_id.voted_for, committed: vote.committed }
}

pub(in crate::cluster::consensus) fn read_vote(vote: Option<pb::Vote>) -> Vote {
    let pb::Vote { term, candidate, committed } = vote.unwrap_or_default();
    Vote { leader_id: LeaderId { term, voted_for: candidate }, committed }
}

pub(in crate::cluster::consensus) fn write_position(log_id: LogId) -> pb::Position {
    let LogPosition { term, index } = position_of(&log_id);
    pb::Position { term, index }
}

pub(in crate::cluster::consensus) fn read_position(pb::Position { term, index }: pb::Position) -> Option<LogId> {
    log_id_of(LogPosition { term, index })
}

pub(super) fn write_append(request: &AppendEntriesRequest<TypeConfig>) -> pb::AppendRequest {
    let entries = request.entries.iter().map(encode_entry);
    pb::AppendRequest {
        vote: Some(write_vote(request.vote)),
        previous: request.prev_log_id.map(write_position),
        entries: entries.map(|LogEntry { term, kind, data, .. }| pb::Entry { term, kind, data }).collect(),
        committed: request.leader_commit.map(write_position),
        durable_index: 0,
    }
}

/// Decodes a request. Rejects requests that a correct leader cannot send, because they would make the library panic.
pub(super) fn read_append(request: pb::AppendRequest) -> io::Result<AppendEntriesRequest<TypeConfig>> {
    let (vote, previous) = (read_vote(request.vote), request.previous.unwrap_or_default());
    let terms = request.entries.iter().map(|entry| entry.term);
    let is_in_order = [previous.term].into_iter().chain(terms).chain([vote.leader_id.term]).is_sorted();
    let announces_unsent = request.durable_index > previous.index.saturating_add(request.entries.len() as u64);
    if !vote.committed || !is_in_order || previous.index > u64::MAX / 2 || announces_unsent {
        return Err(io::Error::other("the vote or the log positions of the request are invalid"));
    }
    let entries = request.entries.into_iter().zip(previous.index + 1..);
    let entries =
        entries.map(|(pb::Entry { term, kind, data }, index)| decode_entry(LogEntry { index, term, kind, data }));
    Ok(AppendEntriesRequest {
        vote,
        prev_log_id: read_position(previous),
        entries: entries.collect::<Result<_, _>>()?,
        leader_commit: request.committed.and_then(read_position),
    })
}

/// Returns the entry that a request announces as durable on the leader.
pub(super) fn read_announcement(request: &pb::AppendRequest) -> Option<LogId> {
    read_position(pb::Position { term: request.vote?.term, index: request.durable_index })
}

pub(super) fn write_append_result(result: AppendResult<TypeConfig>) -> HintedResponse {
    let (outcome, hint) = match result {
        Ok(matched) => (Outcome::Matched(matched.map(write_position).unwrap_or_default()), None),
        Err(AppendError::Conflict { log_id, hint }) => (Outcome::Conflict(write_position(log_id)), hint),
        Err(AppendError::HigherVote(vote)) => (Outcome::HigherVote(write_vote(vote)), None),
    };
    let hint = hint.map(|hint| hint.log_ids.into_iter().map(write_position).collect());
    (pb::AppendResponse { outcome: Some(outcome) }, hint)
}

/// Decodes a response. Returns `None` if it is invalid.
pub(super) fn read_append_result((response, hint): HintedResponse) -> Option<AppendResult<TypeConfig>> {
    Some(match response.outcome? {
        Outcome::Matched(position) => Ok(read_position(position)),
        Outcome::Conflict(position) => {
            let hint = hint.filter(|hint| hint.is_sorted_by(|a, b| a.index < b.index && a.term <= b.term));
            let hint = hint.and_then(|hint| hint.into_iter().map(read_position).collect()).map(ConflictHint::new);
            Err(AppendError::Conflict { log_id: read_position(position)?, hint })
        }
        Outcome::HigherVote(vote) => Err(AppendError::HigherVote(read_vote(Some(vote)))),
    })
}

pub(super) fn write_vote_request(request: &VoteRequest<TypeConfig>) -> pb::VoteRequest {
    let (vote, last) = (Some(write_vote(request.vote)), request.last_log_id.map(write_position));
    pb::VoteRequest { vote, last, is_transfer: request.leadership_transfer_from.is_some() }
}

pub(super) fn read_vote_request(request: pb::VoteRequest) -> VoteRequest<TypeConfig> {
    let vote = Vote { committed: false, ..read_vote(request.vote) };
    VoteRequest { vote, last_log_id: request.last.and_then(read_position), leadership_transfer_from: None }
}

pub(super) fn write_vote_response(response: VoteResponse<TypeConfig>) -> Response {
    let (vote, last) = (Some(write_vote(response.vote)), response.last_log_id.map(write_position));
    Response::Vote(pb::VoteResponse { vote, last, granted: response.vote_granted })
}

pub(super) fn read_vote_response(response: pb::VoteResponse) -> VoteResponse<TypeConfig> {
    VoteResponse::new(read_vote(response.vote), response.last.and_then(read_position), response.granted)
}

/// Returns a response that tells another member that its request was refused and had no effect.
pub(crate) fn refusal(error: ApiError) -> Response {
    let (reason, detail) = match error {
        ApiError::NotLeader => (Reason::NotLeader, String::new()),
        ApiError::TooManyRequests => (Reason::TooManyRequests, String::new()),
        ApiError::RequestTooLarge => (Reason::TooLarge, String::new()),
        ApiError::DiskFull(detail) => (Reason::DiskFull, detail),
        other => (Reason::Other, other.to_string()),
    };
    Response::Refusal(pb::Refusal { reason: reason.into(), detail })
}

/// Returns the error for a request that the leader has refused.
pub(crate) fn read_refusal(refusal: &pb::Refusal) -> ApiError {
    match refusal.reason() {
        Reason::NotLeader => ApiError::NotLeader,
        Reason::TooManyRequests => ApiError::TooManyRequests,
        Reason::TooLarge => ApiError::RequestTooLarge,
        Reason::DiskFull => ApiError::DiskFull(format!("on the leader, {}", refusal.detail)),
        Reason::Other => ApiError::Internal(format!("the leader refused the request: {}", refusal.detail)),
    }
}

/// Returns the error for a refused join or change of the membership. The message has no reason for most of these, so
/// their text names them.
pub(crate) fn read_membership_refusal(refusal: pb::Refusal) -> ApiError {
    if refusal.reason() != Reason::Other {
        return read_refusal(&refusal);
    }
    // All other errors of a change have the same code as `MembershipRefused`.
    let others = [
        ApiError::MemberNotFound,
        ApiError::MemberRemoved,
        ApiError::UnhealthyCluster,
        ApiError::NoLeader,
        ApiError::LeaderChanged,
        ApiError::Timeout,
        ApiError::TimeoutWaitApplied,
        ApiError::Stopped,
        ApiError::Corrupt,
    ];
    others
        .into_iter()
        .find(|error| error.to_string() == refusal.detail)
        .unwrap_or(ApiError::MembershipRefused(refusal.detail))
}
