"""The cache of Chromium, and the headers that a page of another origin can send and read (Fetch, CORS protocol)."""

import hashlib
import json
import re
import subprocess
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest
from collector import SAMPLED
from kit.client import Client, b64, fetch
from kit.launcher import HOST, POLL_SECONDS
from members import ROOT, new_member
from wire import http1

FETCH = """(async (url, options) => {
  try {
    const response = await fetch(url, { ...options, signal: AbortSignal.timeout(20000) });
    return { status: response.status, headers: Object.fromEntries(response.headers), body: await response.text() };
  } catch (error) {
    return error.name;
  }
})"""
BLOCKED = "TypeError"
BODY = json.dumps({"key": b64("key")})
SHA_256 = b64(hashlib.sha256(BODY.encode()).digest())
REQUEST_HEADERS = {
    "Accept": 'application/json; profile="quoted"',
    "Authorization": "Bearer token",
    "Cache-Control": "no-cache",
    "Content-Type": "application/json",
    "Content-MD5": b64(hashlib.md5(BODY.encode()).digest()),
    "Content-Digest": f"sha-256=:{SHA_256}:",
    "Repr-Digest": f"sha-256=:{SHA_256}:",
    "Digest": f"sha-256={SHA_256}",
    "Grpc-Metadata-Token": "token",
    "Grpc-Timeout": "60S",
    "Idempotency-Key": "key",
    "If-Match": '"1"',
    "If-None-Match": "*",
    "Last-Event-ID": "1",
    "Prefer": "handling=strict",
    "traceparent": SAMPLED["traceparent"],
    "tracestate": "vendor=1",
}
RESPONSE_HEADERS = {
    "allow",
    "etag",
    "link",
    "retry-after",
    "revgate-advice",
    "revgate-lease",
    "revgate-revision",
    "warning",
}
WRITES = ["PUT /kv/{}", "PUT /lock/{}", "POST /v3/kv/put"]


class EmptyPage(BaseHTTPRequestHandler):
    def do_GET(self):
        self.wfile.write(b"HTTP/1.0 200 OK\r\nContent-Type: text/html\r\n\r\n<title>page</title>")


@pytest.fixture(scope="module")
def origins(module_stack):
    sites = {
        name: module_stack.enter_context(ThreadingHTTPServer((HOST, 0), EmptyPage)) for name in ("allowed", "other")
    }
    for site in sites.values():
        threading.Thread(target=site.serve_forever, args=[POLL_SECONDS], daemon=True).start()
        module_stack.callback(site.shutdown)
    return {name: f"http://{HOST}:{site.server_port}" for name, site in sites.items()}


@pytest.fixture(scope="module")
def guarded(module_stack, tmp_path_factory, origins):
    """A member that allows one origin."""
    return new_member(module_stack, tmp_path_factory.mktemp("guarded") / "m", [f"--cors={origins['allowed']}"]).run()


@pytest.fixture(scope="module")
def page(origins):
    """Opens a page of an origin, and returns its `fetch`, whose result is a response or the name of an error."""

    def act(*step):
        print(json.dumps(step), file=node.stdin, flush=True)
        return json.loads(node.stdout.readline())

    def open_page(origin):
        act("goto", origins[origin])
        return lambda url, **options: act("evaluate", f"{FETCH}(...{json.dumps([url, options])})")

    command = ["node", ROOT / "tests/web/browser.cjs"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as node:
        yield open_page


def blocked_headers(page_fetch, member, request, headers):
    method, path = request.split()
    body = None if method in ("GET", "HEAD") else BODY
    replies = {
        each: page_fetch(member.url + path, method=method, body=body, headers={each: headers[each]}) for each in headers
    }
    return [header for header, reply in replies.items() if not isinstance(reply, dict)]


@pytest.mark.parametrize("query", ["wait=600", "wait=600&meta"])
def test_a_second_wait_for_an_existing_key_returns_at_once(page, member, name, query):
    Client(member.port).put(name, "ready")
    page_fetch = page("other")
    for _ in range(2):
        reply = page_fetch(f"{member.url}/kv/{name}?{query}")
        assert reply != "TimeoutError" and "ready" in reply["body"]


def test_the_table_has_the_request_headers_of_the_documents(member):
    manual = "".join(file.read_text() for file in (ROOT / "docs").glob("*.md"))
    document = json.dumps(json.loads(fetch(f"{member.url}/openapi.json")), sort_keys=True)
    offered = {
        *re.findall(r"""-H ['"]([\w-]+):""", manual),
        *re.findall(r'"in": "header", "name": "([\w-]+)"', document),
    }
    assert {"Grpc-Timeout", "If-None-Match"} <= offered <= set(REQUEST_HEADERS)


@pytest.mark.parametrize("request_", [*WRITES, "GET /kv/{}", "HEAD /kv/{}", "DELETE /lock/{}", "POST /kv"])
def test_an_allowed_origin_can_send_every_header(page, guarded, name, request_):
    assert blocked_headers(page("allowed"), guarded, request_.format(name), REQUEST_HEADERS) == []


@pytest.mark.parametrize("request_", [*WRITES, "GET /kv/{}"])
def test_without_a_list_of_origins_a_page_on_loopback_can_send_every_header(page, member, name, request_):
    assert blocked_headers(page("other"), member, request_.format(name), REQUEST_HEADERS) == []


def test_an_allowed_origin_can_read_every_header(page, guarded):
    Client(guarded.port).put("app/a"), Client(guarded.port).put("app/b")
    fetch(f"{guarded.url}/lock/held", "PUT", "holder")
    requests = [
        ("GET", "/kv/app/a", None, {}),
        ("GET", "/kv/app/?limit=1", None, {}),
        ("PUT", "/kv/expiring?ttl=600", "1", {}),
        ("GET", "/kv/expiring", None, {}),
        ("PUT", "/revision", "1", {}),
        ("GET", "/lock/held", None, {}),
        ("PUT", "/lock/held", "second", {}),
        ("PUT", "/lock/held?wait=60", "second", {"Grpc-Timeout": "10m"}),
        ("POST", "/v3/kv/range", json.dumps({"key": b64("key"), "note": 1}), {}),
    ]
    page_fetch, seen = page("allowed"), set()
    for method, path, body, headers in requests:
        sent = RESPONSE_HEADERS & set(http1(guarded.url + path, method, (body or "").encode(), headers.items()).headers)
        reply = page_fetch(guarded.url + path, method=method, body=body, headers=headers)
        assert reply != BLOCKED and sent - set(reply["headers"]) == set(), path
        seen |= sent
    assert seen >= RESPONSE_HEADERS - {"revgate-advice"}


@pytest.mark.parametrize("request_", WRITES)
def test_every_response_header_is_exposed(guarded, origins, name, request_):
    """Covers the headers that only a member at one of its limits sends."""
    method, path = request_.format(name).split()
    reply = http1(guarded.url + path, method, BODY.encode(), [("Origin", origins["allowed"])])
    assert RESPONSE_HEADERS - set(re.split(", *", reply.headers["access-control-expose-headers"].lower())) == set()


@pytest.mark.parametrize("request_", [*WRITES, "GET /kv/{}"])
def test_a_refused_origin_can_send_and_read_nothing(page, guarded, name, request_):
    before, headers = Client(guarded.port).revision(), REQUEST_HEADERS | {"Accept-Language": "en"}
    assert blocked_headers(page("other"), guarded, request_.format(name), headers) == list(headers)
    assert Client(guarded.port).revision() == before


@pytest.mark.parametrize("request_", [*WRITES, "GET /kv/{}"])
def test_no_page_can_pose_as_a_proxy(page, guarded, member, name, request_):
    headers = {"X-Forwarded-Host": "app.example", "X-Forwarded-Proto": "https", "X-Forwarded-Prefix": "/store"}
    for server in (guarded, member):
        assert blocked_headers(page("allowed"), server, request_.format(name), headers) == list(headers)
