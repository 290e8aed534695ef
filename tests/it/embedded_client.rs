//! The client of an embedded member, through the public API of the library.

use std::{env, net::SocketAddr, path::Path, time::Duration};

use futures_util::{StreamExt, future::try_join_all};
use revgate::{
    config::Settings,
    server::{
        Server,
        client::{Client, Error, ErrorKind, Event, Keys, Listing, Transaction, Watch},
    },
};
use serde_json::json;
use tempfile::{TempDir, tempdir};
use tokio::{
    task::{JoinSet, spawn_blocking},
    time::sleep,
};
use tokio_util::sync::CancellationToken;

use crate::support::{self, base64, reserve_port, watchdog};

async fn start_in(data_dir: &Path, more: &[&str]) -> Server {
    watchdog::arm();
    let flags =
        ["--data-dir", data_dir.to_str().unwrap(), "--listen-client-urls=http://127.0.0.1:0", "--bcrypt-cost=4"];
    let server = Server::start_with(Settings::from_flags([&flags, more].concat()).unwrap()).await.unwrap();
    server.ready().await.unwrap();
    server
}

async fn start(more: &[&str]) -> (TempDir, Server, Client) {
    let dir = tempdir().unwrap();
    let server = start_in(dir.path(), more).await;
    let client = server.client();
    (dir, server, client)
}

#[track_caller]
fn kind<T: std::fmt::Debug>(result: Result<T, Error>) -> ErrorKind {
    result.unwrap_err().kind()
}

fn names(listing: &Listing) -> String {
    Vec::from_iter(listing.entries.iter().map(|entry| entry.key.escape_ascii().to_string())).join(" ")
}

/// Returns the next item as text, such as `a=1@2 -b@2`.
async fn next(watch: &mut Watch) -> Result<String, ErrorKind> {
    let text = |event: &Event| match event {
        Event::Put(entry) => format!("{}={}@{}", entry.key.escape_ascii(), entry.value.escape_ascii(), entry.revision),
        Event::Delete { key, revision, .. } => format!("-{}@{revision}", key.escape_ascii()),
        other => panic!("{other:?}"),
    };
    let events = StreamExt::next(watch).await.unwrap().map_err(|error| error.kind())?;
    Ok(Vec::from_iter(events.iter().map(text)).join(" "))
}

#[tokio::test]
async fn ranges_select_exactly_their_keys() {
    let (_dir, server, client) = start(&[]).await;
    for key in [&b"\0"[..], b"\x01", b"a", b"a/", b"a/b", b"a0", b"\xff", b"\xff\xff"] {
        client.put(key, key).await.unwrap();
    }
    for (keys, expected) in [
        (Keys::from("a/"), "a/"),
        (Keys::prefix("a/"), "a/ a/b"),
        (Keys::prefix(""), r"\x00 \x01 a a/ a/b a0 \xff \xff\xff"),
        (Keys::prefix(b"\xff"), r"\xff \xff\xff"),
        (Keys::prefix(b"\xff").after(b"\xff"), r"\xff\xff"),
        (Keys::prefix("a/").after("a"), "a/ a/b"),
        (Keys::prefix("a/").after("a0"), ""),
        (Keys::from("a").after("a"), ""),
        (Keys::from("a").after(""), "a"),
        (Keys::between("", "a/"), r"\x00 \x01 a"),
        // In etcd's API, these ends stand for one key, and for all later keys.
        (Keys::between("a", ""), ""),
        (Keys::between("a", "\0"), ""),
        (Keys::between("", "\0"), ""),
    ] {
        assert_eq!(names(&client.range(keys.clone()).await.unwrap()), expected, "{keys:?}");
        if expected.is_empty() {
            assert_eq!(client.delete(keys).await.unwrap(), 0);
        }
    }
    assert_eq!(kind(client.delete("").await), ErrorKind::InvalidInput);
    assert_eq!(kind(client.transaction(Transaction::new().delete("")).await), ErrorKind::InvalidInput);
    assert_eq!(kind(client.get("").await), ErrorKind::InvalidInput);
    assert_eq!(kind(client.watch("", None).await), ErrorKind::InvalidInput);
    assert_eq!(client.delete(Keys::prefix("")).await.unwrap(), 8);
    server.stop().await.unwrap();
}

#[tokio::test]
async fn pages_of_a_long_range_show_one_revision() {
    let (_dir, server, client) = start(&[]).await;
    for batch in 0..25 {
        let puts = (0..100).fold(Transaction::new(), |puts, at| puts.put(format!("k/{batch:02}{at:02}"), "old"));
        client.transaction(puts).await.unwrap();
    }
    let whole = client.range(Keys::prefix("k/")).await.unwrap();
    assert_eq!((whole.entries.len(), whole.revision, whole.has_more), (2500, 26, false));
    let mut page = client.page(Keys::prefix("k/"), None, 1250).await.unwrap();
    client.delete(Keys::prefix("k/2")).await.unwrap();
    let rest = Keys::prefix("k/").after(&page.entries[1249].key);
    let last = client.page(rest, Some(page.revision), 1250).await.unwrap();
    assert_eq!((page.has_more, last.has_more, last.revision), (true, false, 26));
    page.entries.extend(last.entries);
    assert_eq!(page.entries, whole.entries);
    for (revision, limit) in [(None, 0), (Some(0), 1), (Some(1000), 1)] {
        assert_eq!(kind(client.page("k/0000", revision, limit).await), ErrorKind::InvalidInput);
    }
    server.stop().await.unwrap();
}

#[tokio::test]
async fn a_transaction_writes_everything_or_nothing() {
    let (_dir, server, client) = start(&[]).await;
    let lease = client.grant_lease(Duration::from_millis(60_001)).await.unwrap();
    assert_eq!(client.renew_lease(lease).await.unwrap(), Duration::from_secs(61));
    assert_eq!(kind(client.grant_lease(Duration::MAX).await), ErrorKind::InvalidInput);
    let revision = client.put("a", "1").await.unwrap();
    let steps = |txn: Transaction| txn.delete("a").put_with_lease("b", "2", lease).get(Keys::prefix(""));
    for stale in
        [Transaction::new().if_revision("a", 0), Transaction::new().if_revision("a", revision).if_value("a", "")]
    {
        assert_eq!(kind(client.transaction(steps(stale)).await), ErrorKind::ConditionFailed);
    }
    let done = client.transaction(steps(Transaction::new().if_revision("a", revision).if_value("a", "1"))).await;
    let done = done.unwrap();
    assert_eq!((names(&done), done.revision, done.entries[0].lease), ("b".into(), revision + 1, Some(lease)));
    client.revoke_lease(lease).await.unwrap();
    assert_eq!(client.get("b").await.unwrap(), None);
    assert_eq!(kind(client.put_with_lease("b", "3", lease).await), ErrorKind::LeaseNotFound);
    server.stop().await.unwrap();
}

#[tokio::test]
async fn a_watch_delivers_whole_revisions_and_ends_with_the_reason() {
    let (_dir, server, client) = start(&[]).await;
    client.put("a", "1").await.unwrap();
    let mut live = client.watch(Keys::prefix(""), None).await.unwrap();
    client.transaction(Transaction::new().put("b", "2").delete("a")).await.unwrap();
    client.put("c", "3").await.unwrap();
    let mut past = client.watch(Keys::prefix(""), Some(0)).await.unwrap();
    assert_eq!(next(&mut past).await.unwrap(), "a=1@2");
    for watch in [&mut live, &mut past] {
        assert_eq!([next(watch).await.unwrap(), next(watch).await.unwrap()], ["b=2@3 -a@3", "c=3@4"]);
    }
    client.compact(4).await.unwrap();
    let mut late = client.watch("a", Some(1)).await.unwrap();
    assert_eq!(next(&mut late).await, Err(ErrorKind::Compacted));
    assert!(late.next().await.is_none());
    for since in [-1, 5, i64::MAX] {
        assert_eq!(kind(client.watch("a", Some(since)).await), ErrorKind::InvalidInput);
    }
    server.stop().await.unwrap();
    assert_eq!(next(&mut live).await, Err(ErrorKind::Stopped));
}

#[tokio::test]
async fn clients_and_unread_watches_do_not_keep_the_data_dir() {
    let (dir, server, client) = start(&["--drain-timeout=1h"]).await;
    let _unread = client.watch("a", None).await.unwrap();
    client.put("a", "1").await.unwrap();
    server.stop().await.unwrap();
    let server = start_in(dir.path(), &[]).await;
    assert_eq!(kind(client.put("a", "2").await), ErrorKind::Stopped);
    assert_eq!(server.client().get("a").await.unwrap().unwrap().value, b"1");
    server.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn quotas_and_limits_apply() {
    let (_dir, server, client) = start(&["--max-request-bytes=2000", "--max-txn-ops=2"]).await;
    let mut http = support::Client::new(server.addresses()[0]);
    assert_eq!(http.request("PUT", "/quota/small/", br#"{"keys":1}"#).unwrap().status, 200);
    client.put("small/a", [0; 1000]).await.unwrap();
    assert_eq!(kind(client.put("small/b", "").await), ErrorKind::NoSpace);
    let error = client.put("large", [0; 3000]).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::InvalidInput);
    assert!(error.to_string().contains("--max-request-bytes"), "{error}");
    assert_eq!(kind(client.transaction(Transaction::new().get("a").get("b").get("c")).await), ErrorKind::InvalidInput);
    assert_eq!(names(&client.range(Keys::prefix("")).await.unwrap()), "small/a");
    server.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn permissions_apply() {
    let (_dir, server, anonymous) = start(&[]).await;
    let (ann, wrong) = (anonymous.with_login("ann", "secret"), anonymous.with_login("ann", "guess"));
    ann.put("other", "written without authentication").await.unwrap();
    let mut http = support::Client::new(server.addresses()[0]);
    let range = json!({"permType": "READWRITE", "key": base64("ann/"), "range_end": base64("ann0")});
    http.call("/v3/auth/user/add", &json!({"name": "ann", "password": "secret"}));
    http.call("/v3/auth/role/add", &json!({"name": "own"}));
    http.call("/v3/auth/role/grant", &json!({"name": "own", "perm": range}));
    http.call("/v3/auth/user/grant", &json!({"user": "ann", "role": "own"}));
    http.enable_auth("root-secret");
    http.log_in("root", "root-secret");

    for (client, key) in [(&anonymous, "ann/a"), (&wrong, "ann/a"), (&ann, "other")] {
        assert_eq!(kind(client.put(key, "").await), ErrorKind::PermissionDenied);
        assert_eq!(kind(client.get(key).await), ErrorKind::PermissionDenied);
        assert_eq!(kind(client.delete(key).await), ErrorKind::PermissionDenied);
        assert_eq!(kind(client.transaction(Transaction::new().get(key)).await), ErrorKind::PermissionDenied);
        assert_eq!(kind(client.watch(key, None).await), ErrorKind::PermissionDenied);
        assert_eq!(kind(client.compact(1).await), ErrorKind::PermissionDenied);
    }
    assert_eq!(kind(anonymous.grant_lease(Duration::from_secs(60)).await), ErrorKind::PermissionDenied);
    let mut watch = ann.watch(Keys::prefix("ann/"), None).await.unwrap();
    ann.put("ann/a", "1").await.unwrap();
    assert_eq!(next(&mut watch).await.unwrap(), "ann/a=1@3");
    assert!(!format!("{ann:?} {watch:?}").contains("secret"));

    // A new password ends the tokens and the watches of the user.
    http.call("/v3/auth/user/changepw", &json!({"name": "ann", "password": "guess"}));
    wrong.put("ann/a", "2").await.unwrap();
    assert_eq!(next(&mut watch).await, Err(ErrorKind::PermissionDenied));
    assert_eq!(kind(ann.get("ann/a").await), ErrorKind::PermissionDenied);
    http.call("/v3/auth/user/changepw", &json!({"name": "ann", "password": "guess"}));
    assert_eq!(wrong.get("ann/a").await.unwrap().unwrap().value, b"2");
    server.stop().await.unwrap();
}

#[tokio::test]
async fn each_call_can_run_in_a_task() {
    let (_dir, server, client) = start(&[]).await;
    let calls = async move {
        let lease = client.grant_lease(Duration::from_secs(60)).await?;
        let mut watch = client.watch("a", None).await?;
        client.put_with_lease("a", "1", lease).await?;
        watch.next().await.unwrap()?;
        client.compact(client.transaction(Transaction::new().put("b", "2")).await?.revision).await?;
        client.renew_lease(lease).await?;
        client.revoke_lease(lease).await?;
        Ok::<_, Error>((client.get("a").await?, client.delete("b").await?))
    };
    assert_eq!(tokio::spawn(calls).await.unwrap().unwrap(), (None, 1));
    server.stop().await.unwrap();
}

/// `REVGATE_TEST_WRITES` sets the minimum number of writes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn outcomes_are_true_while_the_leader_is_killed() {
    const WRITERS: usize = 200;
    let writes: usize = env::var("REVGATE_TEST_WRITES").map_or(2000, |writes| writes.parse().unwrap());
    let dir = tempdir().unwrap();
    let ports = [(); 3].map(|()| reserve_port(SocketAddr::from(([127, 0, 0, 1], 0))));
    let urls = ports.each_ref().map(|port| format!("http://{}", port.local_addr().unwrap()));
    let cluster = format!("--initial-cluster=a={},b={},c={}", urls[0], urls[1], urls[2]);
    let flags = |name, url| ["--name", name, "--listen-peer-urls", url, "--initial-advertise-peer-urls", url, &cluster];
    let spawn = |name, url| {
        let (data_dir, flags) = (dir.path().join(name), flags(name, url).map(str::to_owned));
        spawn_blocking(move || support::Server::start_with(&data_dir, &flags.each_ref().map(String::as_str)))
    };
    let others = [spawn("a", &urls[0]), spawn("b", &urls[1])];
    let server = start_in(&dir.path().join("c"), &flags("c", &urls[2])).await;
    let mut processes = try_join_all(others).await.unwrap();
    let status = processes[0].client().call("/v3/maintenance/status", &json!({}));
    // This fails unless the embedded member leads.
    let transfer = json!({"targetID": status["header"]["member_id"]}).to_string();
    support::Client::new(server.addresses()[0]).post("/v3/maintenance/transfer-leadership", transfer).unwrap();
    let (client, mut writers, end) = (server.client(), JoinSet::new(), CancellationToken::new());
    for writer in 0..WRITERS {
        let (client, end) = (client.clone(), end.clone());
        writers.spawn(async move {
            let mut outcomes = Vec::new();
            for number in (0..).take_while(|_| !end.is_cancelled()) {
                let key = format!("{writer}/{number}");
                let outcome = client.put(&key, "").await.map_err(|error| error.kind());
                if outcome.is_err() {
                    sleep(Duration::from_millis(500)).await;
                }
                outcomes.push((key, outcome));
            }
            outcomes
        });
    }
    let mut watch = client.watch(Keys::prefix(""), Some(0)).await.unwrap();
    let mut watched = Vec::new();
    let mut follow = async |last: usize| {
        while watched.len() < last {
            match watch.next().await.unwrap() {
                Ok(events) => watched.extend(events),
                Err(_) => {
                    let since = watched.len() as i64 + 1;
                    watch = with_retries(async || client.watch(Keys::prefix(""), Some(since)).await).await;
                }
            }
        }
    };
    follow(writes / 2).await;
    let leader = processes.iter().position(|process| process.client().metric("etcd_server_is_leader") == 1.0);
    processes.remove(leader.unwrap_or(0)).kill();
    with_retries(async || client.put("~", "the cluster accepts writes again").await).await;
    follow(writes).await;
    end.cancel();
    let outcomes = writers.join_all().await.concat();

    let stored = with_retries(async || client.range(Keys::between("", "~")).await).await.entries;
    let mut unknown = 0;
    for (key, outcome) in &outcomes {
        let position = stored.binary_search_by(|entry| entry.key[..].cmp(key.as_bytes()));
        let revision = position.ok().map(|position| stored[position].revision);
        match outcome {
            Ok(acknowledged) => assert_eq!(revision, Some(*acknowledged), "{key}"),
            Err(ErrorKind::OutcomeUnknown) => unknown += 1,
            Err(kind) => assert_eq!((*kind, revision), (ErrorKind::Unavailable, None), "{key}"),
        }
    }
    let last = stored.iter().map(|entry| entry.revision).max().unwrap();
    follow(last as usize - 1).await;
    for entry in &stored {
        assert_eq!((entry.version, &watched[entry.revision as usize - 2]), (1, &Event::Put(entry.clone())));
    }
    println!("{} writes, {} stored, {unknown} unknown; killed leader: {leader:?}", outcomes.len(), stored.len());
    server.stop().await.unwrap();
}

/// Repeats a call until the cluster has a leader.
async fn with_retries<T>(call: impl AsyncFn() -> Result<T, Error>) -> T {
    loop {
        match call().await {
            Ok(value) => return value,
            Err(error) => {
                assert!(matches!(error.kind(), ErrorKind::Unavailable | ErrorKind::OutcomeUnknown), "{error}")
            }
        }
        sleep(Duration::from_millis(100)).await;
    }
}
