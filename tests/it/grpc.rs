//! Tests of the gRPC API, as etcd clients use it.

use std::time::Duration;

use futures_util::{StreamExt as _, future::join_all, stream};
use http_body_util::Full;
use hyper::Version;
use hyper::http::uri::PathAndQuery;
use revgate::testing::{
    etcdserverpb::{
        AlarmRequest, AlarmResponse, AlarmType, AuthEnableRequest, AuthEnableResponse, AuthUserAddRequest,
        AuthUserAddResponse, AuthUserGrantRoleRequest, AuthUserGrantRoleResponse, AuthenticateRequest,
        AuthenticateResponse, CompactionRequest, CompactionResponse, LeaseGrantRequest, LeaseGrantResponse,
        LeaseKeepAliveRequest, LeaseKeepAliveResponse, PutRequest, PutResponse, RangeRequest, RangeResponse,
        RangeStreamResponse, WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
        alarm_request::AlarmAction, watch_request::RequestUnion,
    },
    grpc::health::v1::{
        HealthCheckRequest, HealthCheckResponse, HealthListRequest, HealthListResponse,
        health_check_response::ServingStatus,
    },
    v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse},
};
use tempfile::TempDir;
use tonic::{Code, Request, Status, client::Grpc, transport::Channel};
use tonic_prost::ProstCodec;
use tower::ServiceExt as _;

use crate::support::Server;

const RANGE: &str = "/etcdserverpb.KV/Range";
const PUT: &str = "/etcdserverpb.KV/Put";
const RANGE_STREAM: &str = "/etcdserverpb.KV/RangeStream";

struct Member {
    server: Server,
    _data: TempDir,
    channel: Channel,
}

impl Member {
    async fn start() -> Member {
        let data = tempfile::tempdir().unwrap();
        let server = Server::start(&data.path().join("data"));
        let channel = Channel::from_shared(format!("http://{}", server.address())).unwrap().connect().await.unwrap();
        Member { server, _data: data, channel }
    }

    async fn grpc(&self) -> Grpc<Channel> {
        let mut grpc = Grpc::new(self.channel.clone()).max_decoding_message_size(usize::MAX);
        grpc.ready().await.unwrap();
        grpc
    }

    /// Sends a unary call.
    async fn call<Req, Res>(&self, path: &'static str, request: Req) -> Result<Res, Status>
    where
        Req: prost::Message + 'static,
        Res: prost::Message + Default + 'static,
    {
        self.call_with(path, Request::new(request)).await
    }

    async fn call_with<Req, Res>(&self, path: &'static str, request: Request<Req>) -> Result<Res, Status>
    where
        Req: prost::Message + 'static,
        Res: prost::Message + Default + 'static,
    {
        let codec = ProstCodec::<Req, Res>::default();
        let answer = self.grpc().await.unary(request, PathAndQuery::from_static(path), codec).await;
        answer.map(tonic::Response::into_inner)
    }

    /// Sends raw bytes with the gRPC content type. Returns the HTTP status, and the gRPC status if the call is refused.
    async fn send(&self, request: hyper::http::request::Builder, body: Vec<u8>) -> (u16, Option<Code>) {
        let body = tonic::body::Body::new(Full::from(body));
        let request = request.version(Version::HTTP_2).header("content-type", "application/grpc").body(body).unwrap();
        let response = self.channel.clone().oneshot(request).await.unwrap();
        (response.status().as_u16(), Status::from_header_map(response.headers()).map(|status| status.code()))
    }

    async fn put(&self, key: &str, value: &[u8]) -> Result<PutResponse, Status> {
        let (key, value) = (key.to_owned().into(), value.to_vec().into());
        self.call(PUT, PutRequest { key, value, ..Default::default() }).await
    }

    /// Enables authentication, with one user who has the role `root`.
    async fn enable_auth(&self, name: &str, password: &str) {
        let add = AuthUserAddRequest { name: name.into(), password: password.into(), ..Default::default() };
        self.call::<_, AuthUserAddResponse>("/etcdserverpb.Auth/UserAdd", add).await.unwrap();
        let grant = AuthUserGrantRoleRequest { user: name.into(), role: "root".into() };
        self.call::<_, AuthUserGrantRoleResponse>("/etcdserverpb.Auth/UserGrantRole", grant).await.unwrap();
        self.call::<_, AuthEnableResponse>("/etcdserverpb.Auth/AuthEnable", AuthEnableRequest {}).await.unwrap();
    }
}

fn all() -> RangeRequest {
    RangeRequest { key: [0][..].into(), range_end: [0][..].into(), ..Default::default() }
}

#[tokio::test(flavor = "multi_thread")]
async fn unary_calls_answer_and_fail_as_in_etcd() {
    let member = Member::start().await;
    assert_eq!(member.put("a", b"1").await.unwrap().header.unwrap().revision, 2);
    let range: RangeResponse =
        member.call(RANGE, RangeRequest { key: "a".into(), ..Default::default() }).await.unwrap();
    assert_eq!((range.count, &range.kvs[0].value[..], range.kvs[0].mod_revision), (1, &b"1"[..], 2));
    let error = member.put("", b"1").await.unwrap_err();
    assert_eq!((error.code(), error.message()), (Code::InvalidArgument, "etcdserver: key is not provided"));
    let compaction = CompactionRequest { revision: 9, ..Default::default() };
    let error = member.call::<_, CompactionResponse>("/etcdserverpb.KV/Compact", compaction).await.unwrap_err();
    let text = "etcdserver: mvcc: required revision is a future revision";
    assert_eq!((error.code(), error.message()), (Code::OutOfRange, text));
    let error = member.put("a", &vec![0; 3 << 20]).await.unwrap_err();
    let text = "grpc: received message larger than max (3145736 vs. 2097152)";
    assert_eq!((error.code(), error.message()), (Code::ResourceExhausted, text));
    for path in ["/etcdserverpb.KV/Nothing", "/nothing.Nothing/Nothing"] {
        let error = member.call::<_, AlarmResponse>(path, AlarmRequest::default()).await.unwrap_err();
        assert_eq!(error.code(), Code::Unimplemented, "{path}");
    }
}

/// A gRPC message begins with its length, so the server measures a long range before sending it.
#[tokio::test(flavor = "multi_thread")]
async fn a_long_range_is_the_same_as_one_message_and_as_a_stream() {
    const KEYS: usize = 300;
    const VALUE_BYTES: usize = 10_000;
    let member = Member::start().await;
    for key in 0..KEYS {
        member.put(&format!("{key:04}"), &vec![key as u8; VALUE_BYTES]).await.unwrap();
    }
    let whole: RangeResponse = member.call(RANGE, all()).await.unwrap();
    assert_eq!((whole.kvs.len(), whole.count, whole.header.unwrap().revision), (KEYS, KEYS as i64, KEYS as i64 + 1));
    assert!(whole.kvs.iter().all(|kv| kv.value.len() == VALUE_BYTES));
    for request in [all(), RangeRequest { limit: 200, ..all() }, RangeRequest { limit: 2, ..all() }] {
        let one: RangeResponse = member.call(RANGE, request.clone()).await.unwrap();
        let codec = ProstCodec::<RangeRequest, RangeStreamResponse>::default();
        let path = PathAndQuery::from_static(RANGE_STREAM);
        let stream = member.grpc().await.server_streaming(Request::new(request), path, codec).await.unwrap();
        let parts: Vec<_> = stream.into_inner().map(|part| part.unwrap().range_response.unwrap()).collect().await;
        let (last, before) = parts.split_last().unwrap();
        assert!(before.iter().all(|part| part.header.is_none() && !part.kvs.is_empty()));
        assert_eq!((last.header, last.count, last.more), (one.header, one.count, one.more));
        assert_eq!(parts.into_iter().flat_map(|part| part.kvs).collect::<Vec<_>>(), one.kvs);
    }
    let descending = RangeRequest { sort_order: 2, ..all() };
    let codec = ProstCodec::<RangeRequest, RangeStreamResponse>::default();
    let path = PathAndQuery::from_static(RANGE_STREAM);
    let refused = member.grpc().await.server_streaming(Request::new(descending), path, codec).await;
    assert_eq!(refused.unwrap_err().code(), Code::Unimplemented);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_of_watches_delivers_events_and_progress() {
    let member = Member::start().await;
    let create = WatchCreateRequest { key: "a".into(), prev_kv: true, ..Default::default() };
    let request = |request| WatchRequest { request_union: Some(request) };
    let (requests, receiver) = tokio::sync::mpsc::unbounded_channel();
    let receiver = stream::unfold(receiver, async |mut receiver| Some((receiver.recv().await?, receiver)));
    requests.send(request(RequestUnion::CreateRequest(create))).unwrap();
    let codec = ProstCodec::<WatchRequest, WatchResponse>::default();
    let path = PathAndQuery::from_static("/etcdserverpb.Watch/Watch");
    let watch = member.grpc().await.streaming(Request::new(receiver), path, codec).await.unwrap();
    let mut responses = watch.into_inner();
    assert!(responses.message().await.unwrap().unwrap().created);
    member.put("a", b"1").await.unwrap();
    member.put("a", b"2").await.unwrap();
    let mut events = Vec::new();
    while events.len() < 2 {
        events.extend(responses.message().await.unwrap().unwrap().events);
    }
    let value = |kv: &Option<revgate::testing::mvccpb::KeyValue>| kv.as_ref().map(|kv| kv.value.to_vec());
    assert_eq!((value(&events[0].kv), value(&events[0].prev_kv)), (Some(b"1".to_vec()), None));
    assert_eq!((value(&events[1].kv), value(&events[1].prev_kv)), (Some(b"2".to_vec()), Some(b"1".to_vec())));
    requests.send(request(RequestUnion::ProgressRequest(WatchProgressRequest {}))).unwrap();
    let progress = responses.message().await.unwrap().unwrap();
    assert_eq!((progress.watch_id, progress.header.unwrap().revision), (-1, 3));
}

#[tokio::test(flavor = "multi_thread")]
async fn each_renewal_of_a_lease_is_answered() {
    let member = Member::start().await;
    let grant = LeaseGrantRequest { ttl: 600, id: 7 };
    member.call::<_, LeaseGrantResponse>("/etcdserverpb.Lease/LeaseGrant", grant).await.unwrap();
    let requests = stream::iter([7, 8, 7]).map(|id| LeaseKeepAliveRequest { id });
    let codec = ProstCodec::<LeaseKeepAliveRequest, LeaseKeepAliveResponse>::default();
    let path = PathAndQuery::from_static("/etcdserverpb.Lease/LeaseKeepAlive");
    let answers = member.grpc().await.streaming(Request::new(requests), path, codec).await.unwrap().into_inner();
    let ttls: Vec<i64> = answers.map(|answer| answer.unwrap().ttl).collect().await;
    assert_eq!(ttls, [600, 0, 600]);
}

/// A gRPC client sends all calls over one connection, so every waiting lock call is an open stream on it.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes several seconds: .ci/run long_tests"]
async fn a_lock_can_be_released_while_a_thousand_calls_wait_for_it() {
    const WAITING: usize = 1_000;
    let member = Member::start().await;
    let lock = async || {
        let request = LockRequest { name: "l".into(), ..Default::default() };
        let locked: LockResponse = member.call("/v3lockpb.Lock/Lock", request).await.unwrap();
        let unlock = UnlockRequest { key: locked.key };
        member.call::<_, UnlockResponse>("/v3lockpb.Lock/Unlock", unlock).await.unwrap();
    };
    let all = join_all((0..WAITING).map(|_| lock()));
    tokio::time::timeout(Duration::from_secs(100), all).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_health_service_follows_the_readiness_of_the_member() {
    let member = Member::start().await;
    let watch = async |service: &str| {
        let codec = ProstCodec::<HealthCheckRequest, HealthCheckResponse>::default();
        let path = PathAndQuery::from_static("/grpc.health.v1.Health/Watch");
        let request = Request::new(HealthCheckRequest { service: service.into() });
        member.grpc().await.server_streaming(request, path, codec).await.unwrap().into_inner()
    };
    let (mut statuses, mut unknown) = (watch("").await, watch("nothing").await);
    assert_eq!(statuses.message().await.unwrap().unwrap().status(), ServingStatus::Serving);
    assert_eq!(unknown.message().await.unwrap().unwrap().status(), ServingStatus::ServiceUnknown);

    let corrupt =
        |action: AlarmAction| AlarmRequest { action: action.into(), member_id: 1, alarm: AlarmType::Corrupt.into() };
    for (action, status) in
        [(AlarmAction::Activate, ServingStatus::NotServing), (AlarmAction::Deactivate, ServingStatus::Serving)]
    {
        let alarm = member.call::<_, AlarmResponse>("/etcdserverpb.Maintenance/Alarm", corrupt(action));
        alarm.await.unwrap();
        assert_eq!(statuses.message().await.unwrap().unwrap().status(), status);
    }

    member.enable_auth("root", "sesame").await;
    let check = |service: &str| {
        let request = HealthCheckRequest { service: service.into() };
        member.call::<_, HealthCheckResponse>("/grpc.health.v1.Health/Check", request)
    };
    assert_eq!(check("").await.unwrap().status(), ServingStatus::Serving);
    let error = check("nothing").await.unwrap_err();
    assert_eq!((error.code(), error.message()), (Code::NotFound, "unknown service"));
    let list = member.call::<_, HealthListResponse>("/grpc.health.v1.Health/List", HealthListRequest {}).await.unwrap();
    let listed: Vec<_> = list.statuses.iter().map(|(service, response)| (&**service, response.status())).collect();
    assert_eq!(listed, [("", ServingStatus::Serving)]);

    member.server.terminate();
    for mut statuses in [statuses, unknown] {
        assert_eq!(statuses.message().await.unwrap_err().code(), Code::Unavailable);
    }
    assert!(member.server.wait().success());
}

#[tokio::test(flavor = "multi_thread")]
async fn reads_tokens_from_metadata() {
    let member = Member::start().await;
    let (name, password) = ("root".to_owned(), "sesame".to_owned());
    member.enable_auth(&name, &password).await;
    let error = member.put("a", b"1").await.unwrap_err();
    assert_eq!((error.code(), error.message()), (Code::InvalidArgument, "etcdserver: user name is empty"));
    let ask = AuthenticateRequest { name, password };
    let answer: AuthenticateResponse = member.call("/etcdserverpb.Auth/Authenticate", ask).await.unwrap();
    for (token, code) in [(answer.token.as_str(), None), ("bad.1", Some(Code::Unauthenticated))] {
        for header in ["token", "authorization"] {
            let mut put = Request::new(PutRequest { key: "a".into(), ..Default::default() });
            put.metadata_mut().insert(header, token.parse().unwrap());
            let outcome = member.call_with::<_, PutResponse>(PUT, put).await;
            assert_eq!(outcome.err().map(|error| error.code()), code, "{header}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn refuses_a_body_whose_size_differs_from_its_prefix() {
    const SIZES: [u32; 7] = [0, 1, 4096, 4097, 6000, 16_379, 40_000];
    let member = Member::start().await;
    for path in [PUT, RANGE, RANGE_STREAM, "/v3electionpb.Election/Observe"] {
        for announced in SIZES {
            for sent in SIZES.into_iter().filter(|sent| *sent != announced) {
                let body = [&[0][..], &announced.to_be_bytes(), &vec![8; sent as usize]].concat();
                let status = member.send(hyper::Request::post(path), body).await;
                assert_eq!(status, (200, Some(Code::InvalidArgument)), "{path}: {sent} of {announced} bytes");
            }
        }
    }
    member.put("a", b"1").await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_content_type_of_grpc_does_not_skip_the_origin_check() {
    let member = Member::start().await;
    let put = hyper::Request::put("/kv/a.b/c").header("origin", "http://other.example");
    assert_eq!(member.send(put, Vec::new()).await, (403, None));
}

#[tokio::test(flavor = "multi_thread")]
async fn watches_of_the_same_range_get_their_own_ids() {
    let member = Member::start().await;
    let mut streams = Vec::new();
    for watch_id in [1, 1, 2] {
        let create = WatchCreateRequest { key: "a".into(), watch_id, ..Default::default() };
        let requests = stream::iter([WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }]);
        let (path, codec) =
            (PathAndQuery::from_static("/etcdserverpb.Watch/Watch"), ProstCodec::<_, WatchResponse>::default());
        let mut responses =
            member.grpc().await.streaming(Request::new(requests), path, codec).await.unwrap().into_inner();
        assert!(responses.message().await.unwrap().unwrap().created);
        streams.push((watch_id, responses));
    }
    member.put("a", b"1").await.unwrap();
    for (watch_id, mut responses) in streams {
        let response = responses.message().await.unwrap().unwrap();
        assert_eq!((response.watch_id, response.events.len()), (watch_id, 1));
    }
}
