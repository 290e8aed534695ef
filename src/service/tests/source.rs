//! A simulated etcd: a single member behind gRPC, on connections in memory.

use std::{convert::Infallible, io, sync::Arc, time::Duration};

use futures_util::{FutureExt as _, Stream, StreamExt as _, TryStreamExt as _, stream};
use hyper::{Request, Response, body::Incoming, server::conn::http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use parking_lot::Mutex;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tonic::{Status, Streaming, body::Body, server::Grpc};
use tonic_prost::ProstCodec;

use super::cluster::{Cluster, Member};
use crate::{
    base::{
        error::ApiError,
        proto::{
            etcdserverpb::{self as pb, watch_request::RequestUnion},
            mvccpb::{Event, KeyValue},
        },
    },
    cluster::{consensus::sim::spawn, node::read_error},
    net::Dial,
    service::{Caller, Renewals, Services},
    store::mvcc::{KeyChange, Store},
};

pub(super) struct Source {
    pub(super) cluster: Arc<Cluster>,
    pub(super) member: Arc<Member>,
    /// The member that has taken the address of the first one.
    pub(super) replacement: Mutex<Option<Arc<Member>>>,
    /// Canceled while the source is unreachable.
    network: Mutex<CancellationToken>,
}

impl Source {
    pub(super) async fn start() -> Arc<Source> {
        let cluster = Cluster::start(1, None).await;
        let member = cluster.settle().await;
        member.put("key", "old").await.unwrap();
        Arc::new(Source { cluster, member, replacement: Mutex::default(), network: Mutex::default() })
    }

    pub(super) fn set_reachable(&self, is_reachable: bool) {
        let mut network = self.network.lock();
        if !is_reachable {
            network.cancel();
        } else if network.is_cancelled() {
            *network = CancellationToken::new();
        }
    }

    pub(super) fn dialer(self: &Arc<Self>) -> Dial {
        let source = Arc::clone(self);
        Arc::new(move |_| {
            let member = source.replacement.lock().clone().unwrap_or_else(|| Arc::clone(&source.member));
            let network = source.network.lock().clone();
            Box::pin(async move {
                if network.is_cancelled() {
                    return Err(io::ErrorKind::ConnectionRefused.into());
                }
                let (client, server) = tokio::io::duplex(1 << 16);
                let service = hyper::service::service_fn(move |request| {
                    respond(Arc::clone(&member), request).map(Ok::<_, Infallible>).boxed()
                });
                let connection = http2::Builder::new(TokioExecutor::new())
                    .auto_date_header(false)
                    .serve_connection(TokioIo::new(server), service);
                spawn(network.run_until_cancelled_owned(connection));
                Ok(Box::new(client) as _)
            })
        })
    }
}

fn status(error: ApiError) -> Status {
    Status::unknown(error.to_string())
}

async fn respond(member: Arc<Member>, request: Request<Incoming>) -> Response<Body> {
    let (Services { kv, lease, maintenance, auth, .. }, caller) = (&member.services, &Caller::root());
    let store = &member.state.store;
    macro_rules! serve {
        ($kind:ident, $message:ident: $type:ty => $response:expr) => {{
            let method = tower::service_fn(|request: tonic::Request<$type>| {
                let $message = request.into_inner();
                let response = async move { Ok(tonic::Response::new($response)) };
                response.map(|response| response.map_err(status)).boxed()
            });
            Grpc::new(ProstCodec::default()).$kind(method, request).await
        }};
    }
    let delay = || sleep(Duration::from_millis(fastrand::u64(1..10)));
    delay().await;
    let response = match request.uri().path().rsplit('/').next().unwrap() {
        "Range" => serve!(unary, range: _ => {
            let (mut read, mut kvs) = (kv.range(caller, &range).await?, Vec::new());
            while read.cursor.next_chunk(100, &mut |kv| kvs.push(kv.to_owned())).map_err(read_error)? {}
            let (more, count) = read.cursor.more_and_count();
            pb::RangeResponse { header: Some(read.header), kvs, more, count, ..Default::default() }
        }),
        "Put" => serve!(unary, put: _ => kv.put(caller, put).await?.response),
        "Txn" => serve!(unary, txn: _ => kv.txn(caller, txn).await?.response),
        "DeleteRange" => serve!(unary, delete: _ => kv.delete_range(caller, delete).await?.response),
        "Compact" => serve!(unary, compaction: _ => kv.compact(caller, compaction).await?),
        "LeaseGrant" => serve!(unary, grant: _ => lease.grant(caller, grant).await?),
        "LeaseRevoke" => serve!(unary, revoke: _ => lease.revoke(caller, revoke).await?),
        "LeaseTimeToLive" => serve!(unary, query: _ => lease.time_to_live(caller, query).await?),
        "LeaseLeases" => serve!(unary, query: _ => lease.leases(caller, query).await?),
        "Alarm" => serve!(unary, alarm: _ => maintenance.alarm(caller, alarm).await?),
        "AuthStatus" => serve!(unary, query: _ => auth.status(caller, query).await?),
        "UserList" => serve!(unary, query: _ => auth.user_list(caller, query).await?),
        "UserGet" => serve!(unary, query: _ => auth.user_get(caller, query).await?),
        "RoleList" => serve!(unary, query: _ => auth.role_list(caller, query).await?),
        "RoleGet" => serve!(unary, query: _ => auth.role_get(caller, query).await?),
        "Snapshot" => serve!(server_streaming, query: _ => maintenance.snapshot(caller, query).await?.map_err(status)),
        "Watch" => serve!(streaming, requests: _ => watch(store.clone(), requests).await?),
        "LeaseKeepAlive" => serve!(streaming, requests: Streaming<pb::LeaseKeepAliveRequest> => {
            Renewals::new(lease.clone(), caller.clone()).serve(requests.map_err(|_| ApiError::Canceled)).map_err(status)
        }),
        other => Status::unimplemented(other).into_http(),
    };
    delay().await;
    response
}

/// Serves a watch of all keys by polling, because the threads of the watch hub would not repeat their order.
async fn watch(
    store: Store,
    mut requests: Streaming<pb::WatchRequest>,
) -> Result<impl Stream<Item = Result<pb::WatchResponse, Status>>, ApiError> {
    let Ok(Some(pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) })) =
        requests.message().await
    else {
        return Err(ApiError::Canceled);
    };
    let responses = stream::unfold((store, create.start_revision), async |(store, next)| {
        sleep(Duration::from_millis(fastrand::u64(1..20))).await;
        while store.revision() < next {
            sleep(Duration::from_millis(10)).await;
        }
        let Ok(sets) = store.changes_since(next, usize::MAX, usize::MAX) else {
            let end =
                pb::WatchResponse { canceled: true, compact_revision: store.compact_revision(), ..Default::default() };
            return Some((end, (store, i64::MAX)));
        };
        let event = |change: &Arc<KeyChange>| Event {
            r#type: change.tombstone.into(),
            kv: Some(KeyValue { mod_revision: change.revision.main, ..change.kv.clone() }),
            prev_kv: None,
        };
        let events = sets.iter().flat_map(|set| set.changes.iter()).map(event).collect();
        let next = sets.last().map_or(next, |set| set.revision) + 1;
        Some((pb::WatchResponse { events, ..Default::default() }, (store, next)))
    });
    Ok(stream::iter([pb::WatchResponse { created: true, ..Default::default() }]).chain(responses).map(Ok))
}
