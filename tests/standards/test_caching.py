"""Responses that a cache may store (RFC 9111). test_browser.py shows the effect."""

import pytest
from kit.client import Client
from wire import http1, http2


@pytest.fixture(scope="module")
def revision(member):
    return Client(member.port).put("app/key", "value " * 1000)


@pytest.mark.parametrize("request_", [http1, http2])
@pytest.mark.parametrize(
    ("path", "headers", "status", "directive"),
    [
        ("/kv/app/key?wait=60", {}, 200, "no-store"),
        ("/kv/app/key?wait=0", {}, 200, "no-store"),
        ("/kv/app/key?meta&wait=60", {}, 200, "no-store"),
        ("/kv/app/key?wait=60&stale", {}, 200, "no-store"),
        ("/kv?key=app/key&wait=60", {}, 200, "no-store"),
        ("/kv/app/key?wait=60", {"accept-encoding": "gzip"}, 200, "no-store"),
        ("/kv/app/key?wait=60", {"if-none-match": '"1"'}, 200, "no-store"),
        ("/kv/app/key?wait=10ms", {"if-none-match": '"2"'}, 304, "no-store"),
        ("/kv/app/missing?wait=10ms", {}, 404, "no-store"),
        ("/kv/app/?watch&wait=10ms", {}, 200, "no-store"),
        ("/kv/app/?watch&wait=60&since=1", {}, 200, "no-store"),
        ("/kv/app/key?watch&wait=60&since=1", {}, 200, "no-store"),
        ("/kv/app/key", {}, 200, "no-cache"),
        ("/kv/app/key", {"if-none-match": '"2"'}, 304, "no-cache"),
        ("/kv/app/key?meta", {}, 200, "no-cache"),
        ("/kv/app/?contains=wait", {}, 200, "no-cache"),
    ],
)
def test_only_waits_forbid_storing(member, revision, request_, path, headers, status, directive):
    assert revision == 2
    reply = request_(member.url + path, headers=headers.items())
    assert (reply.status, reply.headers["cache-control"]) == (status, directive)
