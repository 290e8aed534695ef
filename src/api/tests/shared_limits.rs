//! One tenant uses up each limit that clients share, and another one goes on.

use std::{convert::Infallible, net::Shutdown};

use axum::body::Body;
use base64_simd::STANDARD;
use bytes::Bytes;
use futures_util::{StreamExt as _, future::BoxFuture, stream};
use http_body_util::BodyExt as _;
use hyper::{
    Request, Response,
    body::Incoming,
    client::conn::http2::{self, SendRequest},
};
use hyper_util::rt::{TokioExecutor, TokioIo};
use prost::Message as _;
use serde_json::{Value, json};
use tokio::{net::TcpStream, task::JoinSet};

use super::{
    auth::with_authentication,
    grpc::{framed, watch_of},
    harness::Member,
};
use crate::{base::proto::etcdserverpb::LeaseKeepAliveRequest, store::limits::LimitKind};

const WATCH: &str = "/etcdserverpb.Watch/Watch";
const KEEP_ALIVE: &str = "/etcdserverpb.Lease/LeaseKeepAlive";

/// A user with one folder, and an HTTP/2 connection.
struct Tenant {
    name: &'static str,
    token: String,
    sender: SendRequest<Body>,
    socket: std::net::TcpStream,
}

impl Drop for Tenant {
    fn drop(&mut self) {
        // hyper keeps a connection while the body of a request is open.
        drop(self.socket.shutdown(Shutdown::Both));
    }
}

impl Tenant {
    async fn log_in(member: &Member, name: &'static str) -> Tenant {
        let socket = TcpStream::connect(member.address).await.unwrap().into_std().unwrap();
        let stream = TokioIo::new(TcpStream::from_std(socket.try_clone().unwrap()).unwrap());
        let (sender, connection) = http2::handshake(TokioExecutor::new(), stream).await.unwrap();
        tokio::spawn(connection);
        let mut tenant = Tenant { name, token: String::new(), sender, socket };
        let login = tenant.call("/v3/auth/authenticate", json!({"name": name, "password": "sesame"})).await;
        tenant.token = login["token"].as_str().unwrap().into();
        tenant
    }

    fn key(&self, name: &str) -> String {
        STANDARD.encode_to_string(format!("{}/{name}", self.name))
    }

    fn send(&self, method: &str, path: &str, body: Body) -> impl Future<Output = Response<Incoming>> + use<> {
        let kind = if path.starts_with("/etcd") { "application/grpc" } else { "application/json" };
        let request = Request::builder().method(method).uri(format!("http://x{path}")).header("content-type", kind);
        let request = if self.token.is_empty() { request } else { request.header("authorization", &self.token) };
        let response = self.sender.clone().send_request(request.body(body).unwrap());
        async { response.await.unwrap() }
    }

    /// Sends a first message, and leaves the request open.
    fn open(&self, path: &str, first: Vec<u8>) -> impl Future<Output = Response<Incoming>> + use<> {
        let parts = stream::iter([Ok::<_, Infallible>(Bytes::from(first))]).chain(stream::pending());
        self.send("POST", path, Body::from_stream(parts))
    }

    async fn call(&self, path: &str, body: Value) -> Value {
        let (head, body) = self.send("POST", path, body.to_string().into()).await.into_parts();
        let body = body.collect().await.unwrap().to_bytes();
        assert_eq!(head.status, 200, "{}, {path}: {body:?}", self.name);
        serde_json::from_slice(&body).unwrap()
    }

    /// Takes a lock with a new lease. Returns the lease.
    async fn lock(&self, name: &str) -> i64 {
        let lease = self.call("/v3/lease/grant", json!({"TTL": 600})).await["ID"].as_str().unwrap().parse().unwrap();
        self.call("/v3/lock/lock", json!({"name": self.key(name), "lease": lease})).await;
        lease
    }

    /// Does everything that ends at once.
    async fn work(&self, lease: i64) {
        assert_eq!(self.call("/v3/lease/keepalive", json!({"ID": lease})).await["result"]["TTL"], "600");
        self.call("/v3/kv/put", json!({"key": self.key("a"), "value": "MQ=="})).await;
        assert_eq!(self.call("/v3/kv/range", json!({"key": self.key("a")})).await["kvs"][0]["value"], "MQ==");
        self.lock("free").await;
        self.call("/v3/election/campaign", json!({"name": self.key("vacant")})).await;
        let free = self.send("PUT", &format!("/lock/{}/plain?wait=60", self.name), Body::empty()).await;
        assert_eq!(free.status(), 200);
    }

    async fn renew_in_a_stream(&self, id: i64) {
        let mut response = self.open(KEEP_ALIVE, framed(0, &LeaseKeepAliveRequest { id }.encode_to_vec())).await;
        assert!(response.frame().await.is_some_and(|frame| frame.unwrap().is_data()), "{}: {response:?}", self.name);
    }
}

async fn add_tenants(member: &Member) -> Tenant {
    let root = Tenant::log_in(member, "root").await;
    for name in ["bank", "shop"] {
        let [key, range_end] = ["/", "0"].map(|end| STANDARD.encode_to_string(format!("{name}{end}")));
        let perm = json!({"permType": "READWRITE", "key": key, "range_end": range_end});
        root.call("/v3/auth/role/add", json!({"name": name})).await;
        root.call("/v3/auth/role/grant", json!({"name": name, "perm": perm})).await;
        root.call("/v3/auth/user/add", json!({"name": name, "password": "sesame"})).await;
        root.call("/v3/auth/user/grant", json!({"user": name, "role": name})).await;
    }
    root
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_tenant_that_uses_up_a_limit_stops_no_other() {
    crate::base::clock::watchdog::arm();
    let watch = || framed(0, &watch_of(b"bank/a".to_vec()).encode_to_vec());
    for (kind, max, route) in [
        (LimitKind::Connections, 40, WATCH),
        (LimitKind::Streams, 100, WATCH),
        (LimitKind::Streams, 100, KEEP_ALIVE),
        (LimitKind::Streams, 100, "/kv/{key}"),
        (LimitKind::LockWaiters, 30, "/v3/lock/lock"),
        (LimitKind::LockWaiters, 30, "/lock/{name}"),
        (LimitKind::Watches, 100 << 10, WATCH),
        (LimitKind::Watches, 100 << 10, "/kv/{key}"),
        (LimitKind::Requests, 100, "/etcdserverpb.KV/Put"),
    ] {
        let member = with_authentication().await;
        let root = add_tenants(&member).await;
        let (mut bank, shop) = (Tenant::log_in(&member, "bank").await, Tenant::log_in(&member, "shop").await);
        let leases = [bank.lock("held").await, shop.lock("held").await];
        let limit = member.server.api.services.core.limits.all().into_iter().find(|it| it.kind == kind).unwrap();
        limit.set_max(max);
        let findings = async || {
            let report = root.send("GET", "/debug/cluster", Body::empty()).await.collect().await.unwrap().to_bytes();
            String::from_utf8_lossy(&report).into_owned()
        };
        assert!(!findings().await.contains("limit_near"));

        let (refusals, mut leaked) =
            (member.metrics.limit_refusals.with_label_values(&[route, kind.name()]), JoinSet::new());
        let mut former = Vec::new();
        while refusals.get() == 0 {
            if kind == LimitKind::Connections {
                former.push(std::mem::replace(&mut bank, Tenant::log_in(&member, "bank").await));
            }
            let ([used, _], lock) = (limit.usage(), json!({"name": bank.key("held")}).to_string());
            let response: BoxFuture<'_, _> = match route {
                WATCH => Box::pin(bank.open(route, watch())),
                "/kv/{key}" => Box::pin(bank.send("GET", "/kv/bank/?watch", Body::empty())),
                "/v3/lock/lock" => Box::pin(bank.send("POST", route, lock.into())),
                "/lock/{name}" => Box::pin(bank.send("PUT", "/lock/bank/held?wait=600", Body::empty())),
                _ => Box::pin(bank.open(route, vec![0])),
            };
            leaked.spawn(async move { drop(response.await.collect().await) });
            member.until(|_| limit.usage()[0] > used || refusals.get() > 0).await;
        }
        let [used, _] = limit.usage();
        assert!((85 * max..=91 * max).contains(&(100 * used)), "{kind:?}, {route}: {used}");
        let holder = if kind == LimitKind::Requests { "address 127.0.0.1 holds" } else { "user bank holds" };
        let report = findings().await;
        assert!(["limit_near", kind.name(), holder].iter().all(|text| report.contains(text)), "{report}");

        if route == WATCH {
            bank.renew_in_a_stream(leases[0]).await;
        }
        Tenant::log_in(&member, "shop").await;
        shop.work(leases[1]).await;
        shop.renew_in_a_stream(leases[1]).await;
        assert_eq!(shop.send("GET", "/lock/shop/held", Body::empty()).await.status(), 200);
        let mut events = shop.send("GET", "/kv/shop/?watch", Body::empty()).await;
        assert!(events.status() == 200 && events.frame().await.is_some(), "{kind:?}, {route}");
        assert_eq!(shop.send("PUT", "/lock/shop/held?wait=1", Body::empty()).await.status(), 423);
        if kind != LimitKind::Requests {
            bank.work(leases[0]).await;
        }
        assert_eq!(refusals.get(), 1);

        leaked.shutdown().await;
        drop((former, events, bank, shop, root));
        member.until(|_| limit.usage()[0] == 0).await;
        member.stop().await;
    }
}

#[tokio::test]
async fn a_watch_with_an_initial_state_is_refused_before_its_response_begins() {
    crate::base::clock::watchdog::arm();
    let member = with_authentication().await;
    let (root, limit) = (Tenant::log_in(&member, "root").await, &member.server.api.services.core.limits.watches);
    limit.set_max(0);
    let refused = root.send("GET", "/kv/a?watch&initial", Body::empty()).await;
    assert_eq!(refused.status(), 503);
    assert!(refused.headers()["revgate-advice"].to_str().unwrap().contains("the limit watch_bytes"));

    // The limit holds this watch once, but not twice.
    limit.set_max(1_500);
    let mut events = root.send("GET", "/kv/a?watch&initial", Body::empty()).await;
    let synced = events.frame().await.unwrap().unwrap().into_data().unwrap();
    assert!(String::from_utf8_lossy(&synced).contains("synced"));
    assert_eq!(limit.usage()[0], 1_025);
    drop((refused, events, root));
    member.until(|_| limit.usage()[0] == 0).await;
    member.stop().await;
}
