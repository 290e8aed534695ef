//! Tests of the space that a leader reserves in its log before it proposes an entry.

use std::time::Duration;

use futures_util::future::join_all;

use super::fixture::Member;
use crate::{
    base::{
        error::ApiError,
        proto::{etcdserverpb::DeleteRangeRequest, revgatepb::command::Request},
    },
    store::{
        apply::fixture::put,
        disk::sim::{Call, scratch},
    },
};

fn delete(key: String) -> Request {
    Request::DeleteRange(DeleteRangeRequest { key: key.into(), ..DeleteRangeRequest::default() })
}

#[tokio::test]
async fn a_delete_fits_after_queued_puts_even_if_the_log_cannot_purge() {
    for value_bytes in [100_000, 340_000, 1_000_000, 1_500_000] {
        let member = Member::start().await;
        let value = "v".repeat(value_bytes);
        member.propose(put("first", &value)).await.unwrap();
        member.file_disk.hold(Call::SyncData);
        member.disk.set_full(true);
        let outcomes = join_all((0..5_000_000 / value_bytes).map(|_| member.propose(put("key", &value)))).await;
        let deleted = member.propose(delete("first".into())).await;
        member.file_disk.release();
        let errors = Vec::from_iter(outcomes.into_iter().filter_map(Result::err));
        assert!(!errors.is_empty() && errors.iter().all(|error| matches!(error, ApiError::DiskFull(_))), "{errors:?}");
        assert_eq!((deleted.err(), member.value("first")), (None, None), "values of {value_bytes} bytes");
        member.crash().await;
    }
}

#[tokio::test]
async fn queued_deletes_that_do_not_fit_are_refused_and_do_not_block_the_log() {
    let member = Member::start().await;
    member.file_disk.hold(Call::SyncData);
    member.disk.set_full(true);
    let outcomes = join_all((0..500).map(|_| member.propose(delete("k".repeat(10_000))))).await;
    member.file_disk.release();
    let errors = Vec::from_iter(outcomes.into_iter().filter_map(Result::err));
    assert!((1..450).contains(&errors.len()), "{} refusals", errors.len());
    assert_eq!(errors.iter().find(|error| !error.to_string().contains("even deletes need free space")), None);
    member.crash().await;
}

#[tokio::test]
async fn a_hanging_reservation_stays_visible_after_its_proposal_has_timed_out() {
    let dir = scratch();
    let member = Member::start_in(dir, |options| options.request_timeout = Duration::from_secs(2)).await.unwrap();
    let is_waiting = || member.consensus.inner.member.leadership.admission.is_waiting();
    member.disk.hold(Call::Allocate);
    let outcome = member.propose(put("large", &"v".repeat(1_000_000))).await;
    let was_waiting = is_waiting();
    member.disk.release();
    assert_eq!((outcome.err(), was_waiting), (Some(ApiError::Timeout), true));
    member.propose(put("small", "value")).await.unwrap();
    assert!(!is_waiting());
    member.crash().await;
}
