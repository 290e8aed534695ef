//! Sockets with `?hold` on a member that is cut off.

use std::net::TcpStream;

use serde_json::Value;
use tokio_tungstenite::tungstenite::{self, Message, WebSocket};

use super::harness::{Cluster, WAIT_MAX};

fn open(cluster: &Cluster, member: usize, path: &str) -> WebSocket<TcpStream> {
    let stream = TcpStream::connect(cluster.addresses[member]).unwrap();
    stream.set_read_timeout(Some(WAIT_MAX)).unwrap();
    let (mut socket, _) = tungstenite::client(format!("ws://{}{path}", cluster.addresses[member]), stream).unwrap();
    socket.send(Message::text("me")).unwrap();
    socket
}

fn next(socket: &mut WebSocket<TcpStream>, kind: &str) -> Value {
    let texts = std::iter::repeat_with(|| socket.read().unwrap()).filter(Message::is_text);
    let mut messages = texts.map(|text| serde_json::from_slice::<Value>(&text.into_data()).unwrap());
    messages.find(|message| message["type"] == kind).unwrap()
}

#[test]
#[ignore = "takes several seconds: .ci/run cluster"]
fn a_member_without_a_leader_ends_its_sockets_in_time_and_confirms_no_close() {
    let cluster = Cluster::start(3, &[]);
    let (leader, follower) = (cluster.leader(), (cluster.leader() + 1) % 3);
    // The first renewal of a long TTL is far away.
    let paths = ["/lock/short?hold&ttl=10&claim=x", "/lock/long?hold&ttl=6000&claim=x", "/kv/closed?hold&ttl=6000"];
    let [mut short, mut long, mut closed] = paths.map(|path| open(&cluster, follower, path));
    let [short_lock, long_lock, _] = [&mut short, &mut long, &mut closed].map(|socket| next(socket, "held"));
    cluster.isolate(follower);
    closed.close(None).unwrap();
    for (socket, path, lock) in [(&mut short, paths[0], short_lock), (&mut long, paths[1], long_lock)] {
        assert!(next(socket, "error")["detail"].as_str().unwrap().contains("same 'claim'"));
        assert_eq!(next(&mut open(&cluster, leader, path), "held"), lock);
    }
    let response = closed.read();
    assert!(response.is_err(), "{response:?}");
    assert_eq!(cluster.get(leader, "closed"), "me");
}
