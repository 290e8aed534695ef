#![allow(clippy::unwrap_used, reason = "tests")]

use futures_util::FutureExt as _;

use super::*;

const MIB: usize = 1 << 20;

fn account(budget: &Budget) -> Account {
    Account::new(budget.clone(), ConnectionControl::default())
}

#[tokio::test]
async fn a_request_grows_beyond_the_share_of_its_connection() {
    crate::base::clock::watchdog::arm();
    let mut memory = Memory::new(&account(&Budget::new(10 * MIB)));
    for bytes in [MIB, 4 * MIB, 6 * MIB] {
        assert_eq!(memory.reserve(bytes).now_or_never(), Some(Ok(())), "{bytes}");
        assert_eq!(memory.bytes(), bytes);
    }
}

#[tokio::test]
async fn a_request_that_has_the_whole_budget_does_not_wait_for_more() {
    crate::base::clock::watchdog::arm();
    let mut memory = Memory::new(&account(&Budget::new(10 * MIB)));
    for bytes in [MIB, 11 * MIB, 12 * MIB] {
        assert_eq!(memory.reserve(bytes).now_or_never(), Some(Ok(())), "{bytes}");
        assert_eq!(memory.bytes(), bytes.min(10 * MIB));
    }
}

#[tokio::test]
async fn a_small_request_does_not_overtake_a_large_one() {
    crate::base::clock::watchdog::arm();
    let budget = Budget::new(10 * MIB);
    let (first, second, third) = (account(&budget), account(&budget), account(&budget));
    let held = first.take(6 * MIB).await.unwrap();
    let mut large = Box::pin(second.take(8 * MIB));
    let mut small = Box::pin(third.take(MIB));
    assert!((&mut large).now_or_never().is_none());
    assert!((&mut small).now_or_never().is_none(), "overtakes a request that came first");
    drop(held);
    let large = large.await.unwrap();
    let small = small.await.unwrap();
    assert!(third.try_take(2 * MIB).is_none());
    drop((large, small));
    assert!(third.try_take(10 * MIB).is_some());
}

#[tokio::test]
async fn a_new_request_does_not_wait_for_all_that_came_before() {
    crate::base::clock::watchdog::arm();
    let budget = Budget::new(MIB);
    let client = account(&budget);
    let held = client.take(MIB).await.unwrap();
    let others: Vec<_> = (0..100).map(|_| account(&budget)).collect();
    let mut waiting: Vec<_> = others.iter().map(|other| Box::pin(other.take(MIB))).collect();
    assert!(waiting.iter_mut().all(|waiting| waiting.now_or_never().is_none()));
    drop(held);
    let oldest = (&mut waiting[0]).now_or_never().unwrap().unwrap();
    let late = account(&budget);
    let mut late = Box::pin(late.take(MIB));
    assert!((&mut late).now_or_never().is_none());
    drop(oldest);
    drop(late.now_or_never().unwrap().unwrap());
    assert!((&mut waiting[1]).now_or_never().is_some(), "the oldest is next again");
}

#[tokio::test]
async fn returns_the_memory_of_a_request_that_no_longer_waits() {
    crate::base::clock::watchdog::arm();
    let budget = Budget::new(MIB);
    let client = account(&budget);
    let held = client.take(MIB).await.unwrap();
    let other = account(&budget);
    let mut waiting = Box::pin(other.take(MIB));
    assert!((&mut waiting).now_or_never().is_none());
    drop(held);
    drop(waiting);
    assert!(client.try_take(MIB).is_some());
}

#[tokio::test]
async fn limits_the_share_of_one_connection() {
    crate::base::clock::watchdog::arm();
    let budget = Budget::new(10 * MIB);
    let greedy = account(&budget);
    let held: Vec<_> = std::iter::from_fn(|| greedy.try_take(MIB)).collect();
    assert_eq!(held.len(), 10 / CONNECTION_SHARE);
    assert!(greedy.take(MIB).now_or_never().is_none());
    assert!(account(&budget).try_take(8 * MIB).is_some());
}

#[tokio::test]
async fn holds_the_memory_of_a_response_until_it_is_written() {
    crate::base::clock::watchdog::arm();
    let budget = Budget::new(MIB);
    let client = account(&budget);
    let mut grant = client.take(MIB / 2).await.unwrap();
    grant.resize(MIB);
    let answer = attach(vec![b'x'; MIB], grant);
    let part = answer.slice(..10);
    drop(answer);
    assert!(client.try_take(1).is_none());
    assert_eq!(part, "xxxxxxxxxx");
    drop(part);
    assert!(client.try_take(MIB).is_some());
}

#[tokio::test]
async fn closes_connections_that_hold_memory_without_progress() {
    crate::base::clock::watchdog::arm();
    let budget = Budget::new(2 * MIB + 1);
    let (silent, busy, other) = (account(&budget), account(&budget), account(&budget));
    let mut held = silent.take(MIB).await.unwrap();
    held.hold_by_client(&silent);
    let working = busy.take(MIB).await.unwrap();
    let reading = account(&budget);
    let mut sent = reading.try_take(1).unwrap();
    sent.hold_by_client(&reading);
    let waiting = other.take(MIB);
    tokio::pin!(waiting);
    tokio::select! {
        _ = &mut waiting => panic!("no memory was free"),
        () = silent.0.connection.closed() => {}
        () = async { loop {
            reading.0.connection.add_traffic(1);
            tokio::time::sleep(Duration::from_millis(100)).await;
        } } => {}
    }
    assert!(reading.0.connection.closed().now_or_never().is_none(), "a client that reads keeps its connection");
    assert!(busy.0.connection.closed().now_or_never().is_none());
    drop(held);
    waiting.await.unwrap();
    drop(working);
}
