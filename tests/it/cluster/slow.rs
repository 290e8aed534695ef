//! Clusters with slow or stalled connections, streams without a leader, and very large deletes.

use std::{
    io::{Read as _, Write as _},
    net::TcpStream,
    sync::atomic::Ordering::Relaxed,
};

use serde_json::{Value, json};
use tokio_tungstenite::tungstenite::{self, Message, client::IntoClientRequest as _};

use super::harness::{Cluster, WAIT_MAX, number, try_call};
use crate::support::{base64, wait_until};

const LEADER_HEADER: &str = "Grpc-Metadata-Hasleader";

impl Cluster {
    /// Waits until a member has a key in its own data.
    fn wait_for_key(&self, member: usize, key: &str) {
        let range = json!({"key": base64(key), "serializable": true, "count_only": true});
        wait_until(key, WAIT_MAX, || self.call(member, "/v3/kv/range", &range).get("count").cloned());
    }

    /// Sends a put once. It may time out before its transfer ends.
    fn offer(&self, member: usize, key: &str, value_bytes: usize) {
        let put = json!({"key": base64(key), "value": base64(crate::support::noise(value_bytes))});
        try_call(&mut self.client(member), "/v3/kv/put", &put);
    }
}

#[test]
#[ignore = "takes several seconds: .ci/run cluster"]
fn large_values_pass_slow_connections() {
    let cluster = Cluster::start(3, &[]);
    let leader = cluster.leader();
    cluster.network.rate.store(250_000, Relaxed);
    for (member, key, bytes) in [(leader, "direct", 1_400_000), ((leader + 1) % 3, "forwarded", 1_000_000)] {
        cluster.offer(member, key, bytes);
        (0..3).for_each(|member| cluster.wait_for_key(member, key));
    }
    cluster.assert_equal();
}

#[test]
#[ignore = "takes several seconds: .ci/run cluster"]
fn a_stalled_connection_is_replaced_while_heartbeats_pass() {
    let cluster = Cluster::start(3, &[]);
    cluster.network.stalls.store(2, Relaxed);
    cluster.offer(cluster.leader(), "large", 1_000_000);
    (0..3).for_each(|member| cluster.wait_for_key(member, "large"));
    assert_eq!(cluster.network.stalls.load(Relaxed), 0);
}

#[test]
#[ignore = "takes several seconds: .ci/run cluster"]
fn a_follower_renews_a_key_while_it_is_behind() {
    let cluster = Cluster::start(3, &["--election-timeout=4000"]);
    let (leader, follower) = (cluster.leader(), (cluster.leader() + 1) % 3);
    assert_eq!(cluster.client(follower).request("PUT", "/kv/session?ttl=600", b"x").unwrap().status, 201);
    // Only the log of this follower stalls, because the other one receives nothing until then.
    cluster.network.cut.send_modify(|cut| _ = cut.insert((leader, 3 - leader - follower)));
    cluster.network.stalls.store(1, Relaxed);
    std::thread::scope(|scope| {
        let (mut client, put) = (cluster.client(leader), crate::support::noise(1_000_000));
        scope.spawn(move || assert_eq!(client.request("PUT", "/kv/large", &put).unwrap().status, 201));
        wait_until("a stall", WAIT_MAX, || (cluster.network.stalls.load(Relaxed) == 0).then_some(()));
        cluster.reconnect();
    });
    let renewed = cluster.client(follower).post("/kv/session?renew", "").unwrap();
    assert_eq!(renewed.json(), json!({"ttl": 600}));
    assert!(
        number(&cluster.status(follower)["header"]["revision"]) < number(&cluster.status(leader)["header"]["revision"])
    );
}

#[test]
#[ignore = "takes several seconds: .ci/run cluster"]
fn every_stream_that_requires_a_leader_ends_without_one() {
    let cluster = Cluster::start(3, &[]);
    let lease = cluster.call(0, "/v3/lease/grant", &json!({"TTL": 600}))["ID"].clone();
    cluster.call(0, "/v3/election/campaign", &json!({"name": base64("name"), "lease": lease, "value": base64("v")}));
    let calls = [
        ("/v3/watch", json!({"create_request": {"key": base64("key")}})),
        ("/v3/lease/keepalive", json!({"ID": lease})),
        ("/v3/election/observe", json!({"name": base64("name")})),
    ];
    let connect = || {
        let stream = TcpStream::connect(cluster.addresses[0]).unwrap();
        stream.set_read_timeout(Some(WAIT_MAX)).unwrap();
        stream
    };
    let read_until = |stream: &mut TcpStream, wanted: &str| {
        let mut text = Vec::new();
        while !text.ends_with(wanted.as_bytes()) {
            text.push(0);
            let result = stream.read_exact(text.last_chunk_mut::<1>().unwrap());
            result.unwrap_or_else(|error| panic!("{error} after {}", String::from_utf8_lossy(&text)));
        }
    };
    let open = |(path, body): &(&str, Value)| {
        let (mut lines, line) = (connect(), format!("{body}\n"));
        let head = format!("POST {path} HTTP/1.1\r\nHost: localhost\r\n{LEADER_HEADER}: true\r\n");
        // The body of a renewal stays open, or its stream would end after one response.
        let end = if path.ends_with("keepalive") { "" } else { "0\r\n\r\n" };
        write!(lines, "{head}Transfer-Encoding: chunked\r\n\r\n{:x}\r\n{line}\r\n{end}", line.len()).unwrap();
        read_until(&mut lines, "\"result\"");
        let mut request = format!("ws://{}{path}", cluster.addresses[0]).into_client_request().unwrap();
        request.headers_mut().insert(LEADER_HEADER, "true".parse().unwrap());
        let (mut socket, _) = tungstenite::client(request, connect()).unwrap();
        socket.send(Message::text(line)).unwrap();
        assert!(socket.read().unwrap().to_string().contains("\"result\""));
        (lines, socket)
    };
    let streams: Vec<_> = calls.iter().map(open).collect();
    let mut plain = connect();
    write!(plain, "GET /kv/key?watch HTTP/1.1\r\nHost: localhost\r\n{LEADER_HEADER}: true\r\n\r\n").unwrap();
    read_until(&mut plain, "200 OK");
    cluster.isolate(0);
    read_until(&mut plain, "\r\n0\r\n\r\n");
    for (mut lines, mut socket) in streams {
        read_until(&mut lines, "no leader");
        while !socket.read().unwrap().to_string().contains("no leader") {}
    }
}

#[test]
#[ignore = "takes several seconds: .ci/run cluster"]
fn a_large_delete_and_a_large_revocation_each_take_one_revision() {
    const KEYS: usize = 105_000;
    let all = json!({"key": base64("k/"), "range_end": base64("k0")});
    for size in [1, 3] {
        let cluster = Cluster::start(size, &["--max-txn-ops=5000"]);
        let lease = cluster.call(0, "/v3/lease/grant", &json!({"TTL": 600}))["ID"].clone();
        for (path, request) in [("/v3/kv/deleterange", &all), ("/v3/lease/revoke", &json!({"ID": lease}))] {
            let put = |number| json!({"request_put": {"key": base64(format!("k/{number}")), "lease": lease}});
            for puts in (0..KEYS).map(put).collect::<Vec<_>>().chunks(5_000) {
                cluster.call(0, "/v3/kv/txn", &json!({"success": puts}));
            }
            let next = cluster.put(0, "other", "") + 1;
            let mut create = all.clone();
            create["start_revision"] = next.into();
            let mut watch = cluster.client(0).open_lines("/v3/watch", &json!({"create_request": create}).to_string());
            assert_eq!(watch.next_json()["result"]["created"], true);
            assert_eq!(number(&cluster.call(0, path, request)["header"]["revision"]), next);
            assert_eq!(watch.next_json()["result"]["events"].as_array().unwrap().len(), KEYS);
        }
        cluster.assert_equal();
    }
}
