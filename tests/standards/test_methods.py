"""HEAD, and the header Allow of status 405 (RFC 9110, 9.3.2 and 15.5.6), on each kind of listener."""

import itertools
import re

import pytest
from kit.client import Client, fetch, fetch_json, until
from kit.launcher import form_cluster
from members import free_url, new_member, total
from wire import connect, first_field, grpc, http1, http2, read_head, request_head

METHODS = ["GET", "HEAD", "PUT", "POST", "DELETE", "PATCH", "PROPFIND"]
PROTOCOLS = {"http1": http1, "http2": http2}
# Peers speak only HTTP/2.
LISTENERS = [*itertools.product(["client", "http", "grpc", "metrics"], PROTOCOLS), ("peer", "http2")]
PARAMETERS = {"key": "app/key", "folder": "app", "name": "held", "prefix": "app/", "check": "serializable_read"}
# The OpenAPI document supplies the other paths.
PATHS = """
    / /console /console/ /console/missing /missing /members /v2/keys /kv/ /kv/missing /kv?key=app/key /kv?prefix=app/
    /kv/app/key?meta /kv/app/key?history /kv/app/key?wait=10ms /kv/missing?wait=10ms /kv/app/?as=keys
    /kv/app/?as=ndjson /kv/app/?as=map /kv/app/?limit=1 /kv/app/?watch&wait=10ms /kv/app/?unknown
    /kv?transaction /lock/free /lock?name=held /quota?prefix=app/ /revision?at=-0s /readyz?verbose /readyz/missing
    /health?serializable=true /v3/kv/range /debug/pipeline?format=text /etcdserverpb.KV/Range
""".split()
# The length of these responses can change from one request to the next.
CHANGING = re.compile(r"/(metrics|debug/|revision)")
WATCHES = [
    ("/kv/app/?watch", {}),
    ("/kv/app/key?watch&initial", {}),
    ("/kv?prefix=app/&watch&since=1&stale", {}),
    ("/kv/app/", {"accept": "text/event-stream"}),
]


def fill(url):
    fetch(f"{url}/kv/app/key", "PUT", "value " * 1000)
    fetch(f"{url}/kv/app/other", "PUT", "1")
    http1(f"{url}/lock/held", "PUT", b"holder")


@pytest.fixture(scope="module")
def listeners(module_stack, tmp_path_factory):
    """The URL of each kind of listener. A member with a listener for HTTP serves only gRPC on its client URLs."""
    directory, metrics, http = tmp_path_factory.mktemp("pair"), free_url(), free_url()
    flags = {"a": f"--listen-metrics-urls={metrics}", "b": f"--listen-client-http-urls={http}"}
    first, second = pair = [new_member(module_stack, directory / name, [flags[name]], has_peers=True) for name in flags]
    form_cluster(pair)
    second.start()
    first.run()
    second.wait_ready(lambda: fetch(f"{http}/readyz"))
    return {"client": first.url, "http": http, "grpc": second.url, "metrics": metrics, "peer": first.peer_url}


@pytest.fixture
def paths(listeners):
    fill(listeners["client"])
    documented = fetch_json(f"{listeners['client']}/openapi.json")["paths"]
    return [*PATHS, *(path.format(**PARAMETERS) for path in documented if not path.startswith("/v3/"))]


def differences(path, get, head):
    """Returns the parts in which the response to HEAD is wrong. It may omit the headers that frame a body."""
    ignored = {"date", "transfer-encoding", "connection"}
    if CHANGING.match(path) or "content-length" not in head.headers:
        ignored.add("content-length")
    found = {name: (get.headers.get(name), head.headers.get(name)) for name in {*get.headers, *head.headers} - ignored}
    # The text of an error can name the method.
    if get.status >= 400:
        found.pop("content-length", None)
    found |= {"status": (get.status, head.status), "body": (b"", head.body)}
    return {name: values for name, values in found.items() if values[0] != values[1]}


@pytest.mark.parametrize(
    ("listener", "protocol", "headers"),
    [
        *((*listener, {}) for listener in LISTENERS),
        ("client", "http1", {"accept-encoding": "gzip"}),
        ("client", "http2", {"if-none-match": "*", "origin": "http://localhost:5173"}),
    ],
    ids=str,
)
def test_head_is_get_without_a_body(listeners, paths, listener, protocol, headers):
    request_, wrong = PROTOCOLS[protocol], {}
    for path in paths:
        url = listeners[listener] + path
        get, head = (request_(url, method, headers=headers.items()) for method in ("GET", "HEAD"))
        wrong[path] = differences(path, get, head)
    assert {path: parts for path, parts in wrong.items() if parts} == {}


@pytest.mark.parametrize("request_", [http1, http2])
@pytest.mark.parametrize(("path", "headers"), WATCHES, ids=str)
def test_head_of_a_watch_ends_with_the_headers(member, request_, path, headers):
    get = request_(member.url + path, headers=headers.items(), head_only=True)
    assert get.status == 200
    assert differences(path, get, request_(member.url + path, "HEAD", headers=headers.items())) == {}


@pytest.mark.parametrize(("path", "headers"), WATCHES, ids=str)
def test_head_leaves_no_watch_while_its_connection_is_open(member, path, headers):
    def is_idle():
        watchers = total(member, "etcd_debugging_mvcc_watcher_total")
        return watchers == 0 and total(member, "revgate_limit_used", limit="streams") == 0

    with connect(member.url) as connection, connection.makefile("rb") as stream:
        connection.sendall(request_head(member.url + path, "HEAD", headers.items()))
        assert read_head(stream).status == 200
        until(is_idle, "the watch has ended", seconds=10)


def test_head_never_writes(member):
    before = Client(member.port).put("counter", "1")
    for path in ["/kv/counter?add=1", "/kv/counter?hold", "/lock/new?hold", "/lock/new?ttl=5", "/v3/kv/put"]:
        assert http1(member.url + path, "HEAD").status >= 400, path
    assert Client(member.port).revision() == before


def allowed(reply):
    return {method.strip() for method in reply.headers.get("allow", "").split(",")} - {"OPTIONS"}


@pytest.mark.parametrize(
    ("listener", "protocol"),
    [("client", "http1"), ("http", "http1"), ("metrics", "http1"), ("grpc", "http2"), ("peer", "http2")],
)
def test_allow_names_exactly_the_methods_that_are_not_refused(listeners, paths, listener, protocol):
    request_, wrong, refusals = PROTOCOLS[protocol], {}, 0
    for path in paths:
        replies = {method: request_(listeners[listener] + path, method) for method in METHODS}
        served = {method for method, reply in replies.items() if reply.status not in (405, 501)}
        for method, reply in replies.items():
            refusals += reply.status == 405
            if reply.status == 405 and allowed(reply) != served:
                wrong[path] = (method, reply.headers.get("allow"), served)
    assert wrong == {}
    assert refusals or listener in ("grpc", "peer")


@pytest.mark.parametrize("listener", ["client", "grpc"])
@pytest.mark.parametrize("path", ["/etcdserverpb.KV/Range", "/etcdserverpb.KV/Put", "/grpc.health.v1.Health/Check"])
def test_grpc_allows_only_post(listeners, listener, path):
    url, message = listeners[listener] + path, b"" if "health" in path else first_field(b"key")
    assert grpc(url, message).headers["grpc-status"] == "0"
    for method in set(METHODS) - {"POST"}:
        reply = grpc(url, message, method=method)
        assert (reply.status, allowed(reply)) == (405, {"POST"}), method


def test_v3_refuses_other_methods_as_etcd_does(member):
    statuses = {method: http1(f"{member.url}/v3/maintenance/status", method).status for method in METHODS}
    assert statuses == dict.fromkeys(METHODS, 501) | {"POST": 200}
