//! Tests of reads by time after wrong clocks, with no other clock to compare with. Times are in seconds.

use super::*;
use crate::{
    base::clock::{SourcedTime, TimeSource},
    store::mvcc::{
        RevisionAt::{Known, Uncertain},
        Spans,
    },
};

fn source(id: u32) -> TimeSource {
    TimeSource { id, ..TimeSource::default() }
}

/// Writes a revision for each time, from revision 2 on. Returns the states at some times, which a restart must not change.
fn states<const N: usize>(runs: &[(TimeSource, &[u64])], times: [u64; N]) -> [RevisionAt; N] {
    let (_dir, path, store) = fresh();
    for (source, millis) in runs.iter().flat_map(|(source, times)| times.iter().map(|secs| (*source, secs * 1_000))) {
        if source.id != 0 {
            store.record_time_source(SourcedTime { millis, source });
        }
        store.set_stamp(Some(Stamp { millis, user: "".into() }));
        put(&store, "key", "value");
        store.end_entry(at(store.newest_digest().0 + 1));
    }
    let read = |store: &Store| times.map(|secs| store.stamps().revision_at(secs * 1_000).unwrap());
    let found = read(&store);
    store.close().unwrap();
    assert_eq!(read(&open(&path).0), found);
    found
}

#[test]
fn a_clock_that_was_ahead_spoils_only_its_own_revisions() {
    let runs: [(_, &[_]); 3] = [(source(1), &[100, 110]), (source(2), &[720]), (source(3), &[130, 140, 800])];
    assert_eq!(states(&runs, [50, 105, 125, 135, 750]), [Known(1), Known(2), Uncertain(3, 4), Known(5), Known(6)]);
}

#[test]
fn a_store_that_an_earlier_release_has_dated_ahead_recovers() {
    let runs: [(_, &[_]); 2] = [(source(0), &[100, 110, 90_000, 125]), (source(1), &[130, 140])];
    assert_eq!(states(&runs, [105, 127, 135]), [Known(2), Uncertain(3, 5), Known(6)]);
}

#[test]
fn a_clock_that_was_behind_answers_for_no_time() {
    let runs = |first| [(source(1), first), (source(2), &[8_420][..]), (source(3), &[9_030, 9_040])];
    assert_eq!(states(&runs(&[9_000, 9_010]), [9_005, 9_035]), [Uncertain(1, 4), Known(5)]);
    assert_eq!(states(&runs(&[1_000, 9_010]), [9_005, 9_025]), [Known(2), Uncertain(3, 4)]);
}

#[test]
fn a_step_that_drift_explains_costs_only_the_overlap() {
    let runs: [(_, &[_]); 2] = [(source(1), &[100, 50_000, 90_005]), (source(2), &[90_000, 90_010])];
    assert_eq!(states(&runs, [200, 90_002, 90_007]), [Known(2), Uncertain(3, 5), Known(5)]);
}

#[test]
fn refuted_times_are_uncertain() {
    let later = TimeSource { refuted: 2, ..source(3) };
    assert_eq!(states(&[(source(1), &[100]), (source(2), &[200]), (later, &[300])], [250]), [Uncertain(2, 3)]);
}

fn jumped(id: u32, jump_secs: i32) -> TimeSource {
    TimeSource { jump_secs, ..source(id) }
}

#[test]
fn a_suspend_spoils_no_time() {
    assert_eq!(states(&[(source(1), &[100]), (jumped(2, 600), &[710])], [120, 720]), [Known(2), Known(3)]);
    // The first change after the suspend still has the time of the monotonic clock.
    let runs: [(_, &[_]); 3] =
        [(source(1), &[100]), (source(2), &[110]), (TimeSource { refuted: 2, ..jumped(3, 600) }, &[712])];
    assert_eq!(states(&runs, [105, 400, 711, 713]), [Known(2), Known(2), Uncertain(2, 3), Known(4)]);
    let times = Vec::from_iter((1..200).map(|number| [1_000 * number]));
    let runs = Vec::from_iter(times.iter().zip(1..).map(|(times, id)| (jumped(id, 900), &times[..])));
    assert_eq!(states(&runs, [1_500, 198_500]), [Known(2), Known(199)]);
}

#[test]
fn a_step_of_seconds_costs_only_the_overlap() {
    let runs: [(_, &[_]); 3] =
        [(source(1), &[100, 110, 150]), (jumped(2, -30), &[130, 160, 200]), (jumped(3, 30), &[240])];
    assert_eq!(states(&runs, [105, 120, 140, 170, 220]), [Known(2), Known(3), Uncertain(3, 5), Known(6), Known(7)]);
}

#[test]
fn a_jump_that_is_taken_back_spoils_only_the_time_between() {
    let runs: [(_, &[_]); 3] = [(source(1), &[100]), (jumped(2, 3_600), &[3_800]), (jumped(3, -3_600), &[220])];
    assert_eq!(states(&runs, [150, 210, 230]), [Known(2), Uncertain(2, 3), Known(4)]);
}

#[test]
fn the_doubt_about_a_time_is_that_of_its_clocks() {
    let (mut spans, loose) = (Spans::default(), TimeSource { is_confirmed: true, doubt_secs: 4, ..source(2) });
    let sources = [(100, source(1)), (200, loose), (300, source(3)), (1_000, jumped(4, 600)), (1_100, jumped(5, 7))];
    for (revision, (secs, source)) in (1..).zip(sources) {
        spans.record(SourcedTime { millis: secs * 1_000, source }, revision, (0, 0));
    }
    assert_eq!([150, 198, 250, 350, 1_050, 1_200].map(|secs| spans.doubt(secs * 1_000).secs), [0, 4, 4, 0, 7, 0]);
    assert_eq!([350, 500].map(|secs| spans.doubt(secs * 1_000).jump), [None, Some([400_000, 1_000_000])]);
}

#[test]
fn many_leaders_keep_all_times_and_all_doubts() {
    let times = Vec::from_iter((1..200).map(|number| [if number == 3 { 90_000 } else { 10 * number }]));
    let runs = Vec::from_iter(times.iter().zip(1..).map(|(times, id)| (source(id), &times[..])));
    assert_eq!(states(&runs, [15, 35, 505, 1_985]), [Known(2), Uncertain(3, 4), Known(51), Known(199)]);
}
