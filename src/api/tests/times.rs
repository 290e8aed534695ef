//! Tests of reads at a time when changes have a wrong time, or none.

use bytes::Bytes;

use super::harness::Member;
use crate::store::mvcc::Stamp;

/// Writes a key past the log, with a time in milliseconds since the Unix epoch.
fn write_at(member: &Member, millis: Option<u64>) {
    let store = member.store();
    store.set_stamp(millis.map(|millis| Stamp { millis, user: "".into() }));
    let mut write = store.write();
    write.put(Bytes::from("key"), Bytes::new(), 0).unwrap();
    write.end();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn refuses_a_time_that_depends_on_a_wrong_clock_or_on_a_change_without_a_time() {
    const YEAR_2100: u64 = 4_102_444_800_000;
    let member = Member::start().await;
    for millis in [Some(1_000), None, Some(3_000), Some(5_000), Some(YEAR_2100)] {
        write_at(&member, millis);
    }
    for (at, status, text) in [
        ("1970-01-01T00:00:02Z", 400, "use a revision, or a time from 1970-01-01T00:00:03.000Z on"),
        ("1970-01-01T00:00:04Z", 200, r#"{"revision":4,"time":"1970-01-01T00:00:03.000Z"}"#),
        ("-0s", 400, "revision 6 is dated 2100-01-01T00:00:00.000Z, but the clock of the member shows"),
        ("2100-01-01T00:00:00Z", 200, r#"{"revision":6,"#),
    ] {
        let response = member.get(&format!("/revision?at={at}")).await;
        assert!(response.status == status && response.body.contains(text), "{at}: {response:?}");
    }
    member.stop().await;
}
