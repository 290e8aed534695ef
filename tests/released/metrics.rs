//! Checks that released metrics remain, with their types and the names of their labels.

use std::collections::BTreeSet;

use revgate::metrics::Metrics;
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
    let metrics = Metrics::new();
    let Metrics { snapshots_sent, snapshots_failed, peer_received_bytes, peer_sent_bytes, peer_sent_failures, .. } =
        &metrics;
    for counters in [snapshots_sent, snapshots_failed, peer_received_bytes, peer_sent_bytes, peer_sent_failures] {
        counters.with_label_values(&["1"]).inc();
    }
    metrics.active_peers.with_label_values(&["1", "2"]).set(1);
    metrics.peer_round_trip_time.with_label_values(&["1"]).observe(0.001);
    metrics.tls_handshake_failures.with_label_values(&["client", "expired"]).inc();
    metrics.certificate_expiry.with_label_values(&["client"]).set(1);
    metrics.clock_lead.with_label_values(&["bucket"]).set(1.0);
    metrics.limit_refusals.with_label_values(&["/kv/{key}", "streams"]).inc();
    metrics.follower_lag_entries.with_label_values(&["1"]).set(1);
    metrics.expendable_history.with_label_values(&["quota"]).set(1);
    metrics.limit_compactions.with_label_values(&["quota", "old"]).inc();
    let mut found = described(&String::from_utf8(metrics.render().unwrap()).unwrap());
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
