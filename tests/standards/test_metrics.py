"""CPU time, the number of series, and the codes of requests that reach their deadline."""

import collections
import json

import pytest
from kit.client import Client, b64, until
from kit.launcher import form_cluster, start_all
from members import new_member, samples, total
from wire import first_field, grpc, http1

SERIES_OF_A_NEW_ETCD = 1587
DEADLINE_EXCEEDED = "4"


def test_cpu_time_follows_the_kernel(member):
    def scrape_until_a_fraction():
        samples(member)
        return 0.2 < member.cpu_seconds() % 1 < 0.8

    until(scrape_until_a_fraction, "the CPU time is not a whole number", interval=0)
    before, shown, after = member.cpu_seconds(), total(member, "process_cpu_seconds_total"), member.cpu_seconds()
    # The kernel rounds the user time and the system time down to a tick of 10 ms.
    assert before - 0.03 <= shown <= after + 0.03


def unused_histograms(member):
    return [each for each in samples(member) if each[0].endswith("_count") and each[1] and each[2] == 0]


@pytest.mark.parametrize("detail", ["basic", "extensive"])
def test_a_new_member_exports_no_unused_histogram(start, detail):
    member = start(f"--metrics={detail}")
    assert unused_histograms(member) == []
    assert 100 < len(samples(member)) < SERIES_OF_A_NEW_ETCD


@pytest.mark.parametrize(
    ("histogram", "labels"),
    [
        ("etcd_server_request_duration_seconds", {"type": "Put", "success": "true"}),
        ("etcd_server_apply_duration_seconds", {"op": "Put", "success": "true"}),
        ("grpc_server_handling_seconds", {"grpc_method": "Put"}),
    ],
)
def test_a_call_makes_its_histogram_appear(start, histogram, labels):
    member = start("--metrics=extensive")
    assert not [own for name, own, _ in samples(member) if name.startswith(histogram) and labels.items() <= own.items()]
    assert grpc(f"{member.url}/etcdserverpb.KV/Put", first_field(b"key")).headers["grpc-status"] == "0"
    until(lambda: total(member, f"{histogram}_count", **labels) == 1, "the call is counted")
    assert total(member, f"{histogram}_bucket", le="+Inf", **labels) == 1
    assert total(member, f"{histogram}_sum", **labels) > 0
    assert unused_histograms(member) == []


def over_http(method, path, body=None, headers=()):
    """Returns a request, which returns its status. A stream of /v3 has the status in its last line."""

    def request(member, timeout):
        content = json.dumps(body).encode() if body else b""
        reply = http1(member.url + path, method, content, [("Grpc-Timeout", timeout), *headers])
        return 504 if reply.status == 200 and b'"http_code":504' in reply.body else reply.status

    return request


def over_grpc(path, message):
    def request(member, timeout):
        code = grpc(member.url + path, message, [("grpc-timeout", timeout)]).headers["grpc-status"]
        return {DEADLINE_EXCEEDED: 504, "14": 503}.get(code, code)

    return request


WAITS = {
    "Lock": over_http("POST", "/v3/lock/lock", {"name": b64("busy")}),
    "Campaign": over_http("POST", "/v3/election/campaign", {"name": b64("busy")}),
    "Lock over gRPC": over_grpc("/v3lockpb.Lock/Lock", first_field(b"busy")),
    "Campaign over gRPC": over_grpc("/v3electionpb.Election/Campaign", first_field(b"busy")),
    "PUT /lock": over_http("PUT", "/lock/busy?wait=60", "second"),
    "PUT /lock with a claim": over_http("PUT", "/lock?name=busy&wait=60&ttl=60&claim=mine", "second"),
    "missing key": over_http("GET", "/kv/missing?wait=60"),
    "unchanged key": over_http("GET", "/kv/quiet?wait=60", headers=[("If-None-Match", '"2"')]),
    "long poll": over_http("GET", "/kv/quiet/?watch&wait=60"),
}
STREAMS = {
    "Watch": over_http("POST", "/v3/watch", {"create_request": {"key": b64("quiet")}}),
    "Watch over gRPC": over_grpc("/etcdserverpb.Watch/Watch", first_field(first_field(b"quiet"))),
    "Observe": over_http("POST", "/v3/election/observe", {"name": b64("vacant")}),
}
WRITES = {
    "Put": over_http("POST", "/v3/kv/put", {"key": b64("key")}),
    "Put over gRPC": over_grpc("/etcdserverpb.KV/Put", first_field(b"key")),
    "PUT /kv": over_http("PUT", "/kv/key", "value"),
}


def occupy(member):
    assert Client(member.port).put("quiet") == 2
    assert http1(f"{member.url}/lock/busy", "PUT", b"first").status == 200
    return member


@pytest.fixture(scope="module")
def busy(member):
    return occupy(member)


@pytest.fixture(scope="module")
def leaderless(module_stack, tmp_path_factory):
    directory, flags = tmp_path_factory.mktemp("pair"), ["--heartbeat-interval=50", "--election-timeout=500"]
    pair = [new_member(module_stack, directory / name, flags, has_peers=True) for name in "ab"]
    form_cluster(pair)
    start_all(pair)
    occupy(pair[0])
    pair[1].kill()
    until(lambda: total(pair[0], "etcd_server_has_leader") == 0, "the member has no leader")
    return pair[0]


def counted(member, request, timeout):
    """Returns the status of a request, and the codes that it adds to revgate_requests_total."""

    def codes():
        counts = collections.Counter()
        for name, labels, value in samples(member):
            if name == "revgate_requests_total":
                counts[labels["grpc_code"]] += int(value)
        return counts

    before = codes()
    status = request(member, timeout)
    return status, list(until(lambda: codes() - before, "the request is counted").elements())


@pytest.mark.parametrize("kind", WAITS | STREAMS)
def test_a_wait_that_reaches_its_deadline_is_no_server_error(busy, kind):
    # On a busy machine, a short deadline can pass before the wait begins.
    outcomes = (counted(busy, (WAITS | STREAMS)[kind], timeout) for timeout in ("100m", "3S"))
    assert (504, ["WaitExpired"]) in outcomes


def test_the_counter_with_the_name_of_etcd_keeps_the_code_of_grpc(busy):
    def count():
        return total(busy, "grpc_server_handled_total", grpc_method="Lock", grpc_code="DeadlineExceeded")

    before = count()
    assert counted(busy, WAITS["Lock over gRPC"], "100m")[0] == 504
    until(lambda: count() == before + 1, "the call is counted")
    assert total(busy, "grpc_server_handled_total", grpc_code="WaitExpired") == 0


@pytest.mark.parametrize("kind", WAITS | WRITES)
def test_a_deadline_without_a_leader_is_a_server_error(leaderless, kind):
    outcome = counted(leaderless, (WAITS | WRITES)[kind], "100m")
    assert outcome in [(504, ["DeadlineExceeded"]), (503, ["Unavailable"])]
