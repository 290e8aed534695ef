//! Tests of the quota: a store is filled up to the quota, and recovers with only deletes and compactions.

use std::time::Duration;

use serde_json::{Value, json};

use crate::support::{Client, Server, base64, is_omitted, wait_until};

const QUOTA_BYTES: u64 = 4 << 20;
const QUOTA: &str = "--quota-backend-bytes=4194304";
/// Maximum size of the file. Values that do not fill their pages take up to 1.4 times the quota, and the file can
/// double its size when it grows. If free pages were not reused, four rounds would exceed this limit.
const FILE_BYTES_MAX: u64 = 3 * QUOTA_BYTES;
/// Maximum time until an alarm is cleared after its cause is gone.
const CLEARED_MAX: Duration = Duration::from_secs(30);

fn key(number: usize) -> String {
    base64(format!("key{number:06}"))
}

/// Puts values of `value_bytes` to `keys` keys in turn, until a put is refused. Returns the number of accepted puts.
fn fill(client: &mut Client, keys: usize, value_bytes: usize) -> usize {
    let value = base64(vec![b'v'; value_bytes]);
    for number in 0.. {
        let answer = client.post("/v3/kv/put", json!({"key": key(number % keys), "value": value}).to_string()).unwrap();
        if answer.status != 200 {
            expect_refusal(answer.status, &answer.json());
            return number;
        }
        let most = 4 * QUOTA_BYTES as usize / value_bytes;
        assert!(number < most, "{number} values of {value_bytes} bytes and no refusal");
    }
    unreachable!("the loop ends by a return")
}

fn expect_refusal(status: u16, answer: &Value) {
    assert_eq!((status, &answer["code"]), (429, &json!(8)), "{answer}");
    assert_eq!(answer["message"], "etcdserver: mvcc: database space exceeded");
}

fn alarms(client: &mut Client) -> Value {
    client.call("/v3/maintenance/alarm", &json!({"action": "GET"}))["alarms"].take()
}

fn status(client: &mut Client, field: &str) -> u64 {
    let status = client.call("/v3/maintenance/status", &json!({}));
    status[field].as_str().unwrap_or_else(|| panic!("no {field} in {status}")).parse().unwrap()
}

fn delete_everything(client: &mut Client) {
    client.call("/v3/kv/deleterange", &json!({"key": base64("\0"), "range_end": base64("\0")}));
}

fn compact(client: &mut Client) {
    let answer = client.call("/v3/kv/range", &json!({"key": key(0), "count_only": true}));
    client.call("/v3/kv/compaction", &json!({"revision": answer["header"]["revision"], "physical": true}));
}

fn wait_cleared(client: &mut Client) {
    wait_until("the end of the alarm", CLEARED_MAX, || alarms(client).is_null().then_some(()));
}

#[test]
#[ignore = "takes several seconds: .ci/run long_tests"]
fn a_full_member_recovers_with_only_deletes_and_compactions() {
    if is_omitted() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let server = Server::start_with(dir.path(), &[QUOTA, "--compact-before-full=false"]);
    let mut client = server.client();
    let member = client.call("/v3/cluster/member/list", &json!({}))["members"][0]["ID"].take();
    let lease = client.call("/v3/lease/grant", &json!({"TTL": 3600}))["ID"].take();
    // The rounds use large and small values, and many keys or a few that are overwritten.
    for (round, (keys, value_bytes)) in
        [(usize::MAX, 16 << 10), (40, 16 << 10), (usize::MAX, 3000), (usize::MAX, 16 << 10)].into_iter().enumerate()
    {
        let accepted = fill(&mut client, keys, value_bytes);
        // The full quota is available: neither compacted history nor its free pages count.
        let bytes = (accepted * value_bytes) as u64;
        assert!(bytes > QUOTA_BYTES / 2 && bytes < QUOTA_BYTES, "round {round}: {accepted} values were accepted");
        assert_eq!(alarms(&mut client), json!([{"memberID": member, "alarm": "NOSPACE"}]), "round {round}");
        assert_eq!(client.get("/health").unwrap().status, 503);
        assert_eq!(client.get("/livez").unwrap().status, 200);

        // Requests that only read or delete are accepted. Requests that add data are refused, even small ones.
        let delete = json!({"request_delete_range": {"key": key(0)}});
        client.call("/v3/kv/txn", &json!({"success": [{"request_range": {"key": key(0)}}, delete]}));
        let put = json!({"request_put": {"key": key(0)}});
        for (path, body) in [
            ("/v3/kv/put", json!({"key": key(0)})),
            ("/v3/kv/txn", json!({"success": [delete], "failure": [put]})),
            ("/v3/lease/grant", json!({"TTL": 60})),
        ] {
            let answer = client.post(path, body.to_string()).unwrap();
            expect_refusal(answer.status, &answer.json());
        }
        if round == 3 {
            client.call("/v3/lease/revoke", &json!({"ID": lease}));
        }

        if keys == usize::MAX {
            delete_everything(&mut client);
        }
        compact(&mut client);
        wait_cleared(&mut client);
        client.call("/v3/kv/put", &json!({"key": key(0), "value": base64("v")}));
        let size = status(&mut client, "dbSize");
        assert!(size < FILE_BYTES_MAX, "round {round}: the file has {size} bytes");
    }
    let metrics = client.get("/metrics").unwrap().text();
    for line in ["revgate_nospace_raised_total 4", "revgate_nospace_cleared_total 4"] {
        assert!(metrics.contains(line), "{line} is not in {metrics}");
    }
    let said = server.output();
    assert!(said.contains("raised the NOSPACE alarm") && said.contains("disarmed the NOSPACE alarm"), "{said}");
}

#[test]
fn an_alarm_stays_until_a_client_disarms_it_if_so_configured() {
    if is_omitted() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let server = Server::start_with(dir.path(), &[QUOTA, "--nospace-disarm=manual"]);
    let mut client = server.client();
    fill(&mut client, usize::MAX, 16 << 10);
    delete_everything(&mut client);
    compact(&mut client);
    assert!(status(&mut client, "dbSizeInUse") < QUOTA_BYTES / 2);
    let raised = alarms(&mut client);
    // The alarm must also survive a restart.
    drop(server);
    let server = Server::start_with(dir.path(), &[QUOTA, "--nospace-disarm=manual"]);
    let mut client = server.client();
    assert_eq!(alarms(&mut client), raised);
    let refused = client.post("/v3/kv/put", json!({"key": key(0)}).to_string()).unwrap();
    expect_refusal(refused.status, &refused.json());
    client.call(
        "/v3/maintenance/alarm",
        &json!({"action": "DEACTIVATE", "alarm": "NOSPACE", "memberID": raised[0]["memberID"]}),
    );
    client.call("/v3/kv/put", &json!({"key": key(0), "value": base64("v")}));
    assert!(alarms(&mut client).is_null());
}

#[test]
fn a_disarmed_alarm_returns_only_with_a_write() {
    if is_omitted() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    // Even the empty store exceeds this quota.
    let server = Server::start_with(dir.path(), &["--quota-backend-bytes=5120"]);
    let mut client = server.client();
    let wait_for_check = |line: &str| {
        let has_line = || server.client().get("/metrics").unwrap().text().contains(line).then_some(());
        wait_until(line, Duration::from_secs(60), has_line);
    };
    wait_for_check("\nrevgate_nospace_alarm 1");
    let disarm = json!({"action": "DEACTIVATE", "alarm": "NOSPACE", "memberID": alarms(&mut client)[0]["memberID"]});
    client.call("/v3/maintenance/alarm", &disarm);
    wait_for_check("\nrevgate_nospace_alarm 0");
    assert!(alarms(&mut client).is_null());
    let refused = client.post("/v3/kv/put", json!({"key": key(0)}).to_string()).unwrap();
    expect_refusal(refused.status, &refused.json());
    assert!(!alarms(&mut client).is_null());
}

#[test]
fn disarms_its_own_alarm_after_a_restart_but_not_that_of_a_client() {
    if is_omitted() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let manual = Server::start_with(dir.path(), &[QUOTA, "--nospace-disarm=manual"]);
    let mut client = manual.client();
    fill(&mut client, usize::MAX, 16 << 10);
    delete_everything(&mut client);
    compact(&mut client);
    let member = alarms(&mut client)[0]["memberID"].take();
    drop(manual);

    let server = Server::start_with(dir.path(), &[QUOTA]);
    let mut client = server.client();
    wait_cleared(&mut client);
    let by_hand = json!({"action": "ACTIVATE", "alarm": "NOSPACE", "memberID": member});
    client.call("/v3/maintenance/alarm", &by_hand);
    // The member checks its size periodically. The metric is set again after the first check.
    drop(server);
    let server = Server::start_with(dir.path(), &[QUOTA]);
    let mut client = server.client();
    wait_until("a look at the size", CLEARED_MAX, || {
        let metrics = client.get("/metrics").unwrap().text();
        let used = metrics.lines().find_map(|line| line.strip_prefix("revgate_quota_used_bytes "))?.to_owned();
        (used != "0").then_some(())
    });
    assert_eq!(alarms(&mut client), json!([{"memberID": member, "alarm": "NOSPACE"}]));
}
