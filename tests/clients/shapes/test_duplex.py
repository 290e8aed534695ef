"""Tests responses that arrive while the request body is still open. Over HTTP/1.1, etcd waits for the end of the body."""

import json
import socket

import pytest
from conftest import revgate_only
from kit.client import b64
from support import HOST, PORT, WAIT_SECONDS_MAX, post


class Duplex:
    """A POST request whose body is sent in chunks, with a response of lines."""

    def __init__(self, path):
        self.socket = socket.create_connection((HOST, PORT), timeout=WAIT_SECONDS_MAX)
        self.socket.sendall(f"POST {path} HTTP/1.1\r\nHost: {HOST}\r\nTransfer-Encoding: chunked\r\n\r\n".encode())
        self.file = self.socket.makefile("rb")
        self.head_is_read = False

    def send(self, text):
        self.socket.sendall(b"%x\r\n%s\r\n" % (len(text), text.encode()))

    def end_of_body(self):
        self.socket.sendall(b"0\r\n\r\n")

    def result(self):
        """Returns the next line, which must be one chunk."""
        if not self.head_is_read:
            assert self.file.readline().startswith(b"HTTP/1.1 200")
            while self.file.readline() != b"\r\n":
                pass
            self.head_is_read = True
        chunk = self.file.read(int(self.file.readline(), 16))
        assert self.file.readline() == b"\r\n"
        return json.loads(chunk)["result"]

    def has_ended(self):
        return self.file.readline() == b"0\r\n"


@pytest.fixture
def duplex():
    opened = []

    def make(path):
        opened.append(Duplex(path))
        return opened[-1]

    yield make
    for one in opened:
        one.socket.close()


def create(prefix, watch_id):
    return json.dumps({"create_request": {"key": b64(prefix), "watch_id": watch_id}})


@revgate_only
def test_creates_a_second_watch_on_an_open_stream(prefix, duplex):
    stream = duplex("/v3/watch")
    for watch_id in (1, 2):
        stream.send(create(prefix, watch_id))
        assert stream.result()["watch_id"] == str(watch_id)
    post("/v3/kv/put", {"key": b64(prefix)})
    assert {stream.result()["watch_id"] for _ in range(2)} == {"1", "2"}
    stream.send('{"cancel_request": {"watch_id": "1"}}')
    assert stream.result()["canceled"] is True
    stream.send('{"progress_request": {}}')
    assert stream.result()["watch_id"] == "-1"


def test_a_watch_continues_after_the_end_of_the_body(prefix, duplex):
    stream = duplex("/v3/watch")
    stream.send(create(prefix, 1))
    stream.end_of_body()
    assert stream.result()["created"] is True
    revision = post("/v3/kv/put", {"key": b64(prefix)})["header"]["revision"]
    assert stream.result()["events"][0]["kv"]["mod_revision"] == revision


@revgate_only
def test_accepts_requests_split_at_any_byte(prefix, duplex):
    stream = duplex("/v3/watch")
    text = create(prefix, 1) + create(prefix, 2) + "\n \n" + create(prefix, 3) + "\n"
    for at in range(0, len(text), 5):
        stream.send(text[at : at + 5])
    assert [stream.result()["watch_id"] for _ in range(3)] == ["1", "2", "3"]


@revgate_only
def test_renews_a_lease_until_the_body_ends(duplex):
    lease = post("/v3/lease/grant", {"TTL": 60})["ID"]
    stream = duplex("/v3/lease/keepalive")
    for _ in range(3):
        stream.send(json.dumps({"ID": lease}) + "\n")
        assert stream.result()["TTL"] == "60"
    stream.end_of_body()
    assert stream.has_ended()
