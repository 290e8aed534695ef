//! Checks that released metrics remain, with their types and the names of their labels.

use std::collections::BTreeSet;

use revgate::testing::metrics_after_rare_events;
use serde_json::json;

use crate::{
    lists::assert_all_remain,
    support::{ANSWER_MAX, Server, base64, wait_until},
};

/// Returns `NAME TYPE LABEL...` for each metric in Prometheus' text format.
fn described(text: &str) -> Vec<String> {
    let describe = |declaration: &str| {
        let (name, kind) = declaration.split_once(' ').unwrap();
        let sample_name = if kind == "histogram" { format!("{name}_count") } else { name.to_owned() };
        let sample = text.lines().find(|line| line.split(['{', ' ']).next() == Some(&sample_name)).unwrap();
        let names = sample.split('"').step_by(2).filter_map(|part| part.strip_suffix('=')?.rsplit(['{', ',']).next());
        let labels: BTreeSet<&str> = names.collect();
        [name, kind].into_iter().chain(labels).collect::<Vec<_>>().join(" ")
    };
    text.lines().filter_map(|line| line.strip_prefix("# TYPE ")).map(describe).collect()
}

/// Returns the metrics that appear only with a flag, with peers, or after an event such as a failed transfer.
fn metrics_of_rare_events() -> Vec<String> {
    let mut found = described(&String::from_utf8(metrics_after_rare_events().unwrap()).unwrap());
    let prefixes = [
        "etcd_network_",
        "revgate_tls_",
        "revgate_certificate_",
        "revgate_clock_",
        "revgate_limit_",
        "revgate_follower_lag_",
        "revgate_expendable_",
    ];
    found.retain(|metric| prefixes.iter().any(|prefix| metric.starts_with(prefix)));
    found
}

#[test]
fn metrics_remain() {
    let dir = tempfile::tempdir().unwrap();
    let server = Server::start(dir.path());
    let mut client = server.client();
    client.request("PUT", "/quota/", br#"{"bytes":1,"report_only":true}"#).unwrap();
    for path in ["/v3/kv/put", "/v3/kv/range"] {
        client.call(path, &json!({"key": base64("key")}));
    }
    let watch = json!({"create_request": {"key": base64("key")}});
    server.client().open_lines("/v3/watch", &watch.to_string()).next_json();
    let late =
        ["revgate_watch_disconnects_total{", "_quota_used_ratio{", "_quota_violations_total{", "_store_full_seconds{"];
    let text = wait_until("the metrics of the ended watch, of the quota and of growth", ANSWER_MAX * 2, || {
        client.call("/v3/kv/put", &json!({"key": base64("key")}));
        Some(client.get("/metrics").unwrap().text()).filter(|text| late.iter().all(|name| text.contains(name)))
    });
    let mut exported = described(&text);
    exported.extend(metrics_of_rare_events());
    assert_all_remain("metric", "etcd_server_id gauge invented", |metric| exported.iter().any(|own| own == metric));
}
