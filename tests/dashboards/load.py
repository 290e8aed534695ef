"""Sends all kinds of requests at a moderate rate, so that every panel of the dashboard has data.

    load.py SERVER COMMAND...      SERVER is http://HOST:PORT

The load lasts as long as the command, and fails with it. Each thread completes at least one round of requests.

Prints the number of requests and the duration of puts as JSON. Opens watches over HTTP and WebSocket for a few seconds each, and
defragments the data file at the end.
"""

import base64
import collections
import contextlib
import http.client
import json
import socket
import statistics
import subprocess
import sys
import threading
import time
import urllib.parse
import urllib.request

from kit.client import b64

ANSWER_SECONDS_MAX = 120
WRITERS = 4
# Pauses between the requests of a thread. They only limit the rate.
WRITER_PAUSE_SECONDS = 0.02
READER_PAUSE_SECONDS = 0.02
OTHER_PAUSE_SECONDS = 1.0
WATCH_SECONDS = 5.0
# A watch has no events after the last put.
WATCH_SILENCE_SECONDS_MAX = 1
KEYS = 500
VALUE = base64.b64encode(bytes(range(256)) * 2).decode()


def rounds(ended):
    """Yields once, and then until the load has ended."""
    yield
    while not ended():
        yield


class Server:
    """A persistent connection."""

    def __init__(self, address, tally):
        self.connection = http.client.HTTPConnection(address.hostname, address.port, timeout=ANSWER_SECONDS_MAX)
        self.tally = tally

    def ask(self, path, request, status=200):
        self.connection.request("POST", path, json.dumps(request), {"Content-Type": "application/json"})
        response = self.connection.getresponse()
        body = response.read()
        if response.status != status:
            raise SystemExit(f"{path} returned status {response.status} instead of {status}: {body[:300]!r}")
        self.tally.count(path)
        return json.loads(body)


class Tally:
    """Counts the requests of all threads."""

    def __init__(self):
        self.lock = threading.Lock()
        self.calls = collections.Counter()
        self.puts_in_txns = 0
        self.put_seconds = []

    def count(self, path):
        with self.lock:
            self.calls[path] += 1


def write(server, tally, number, ended):
    at = 0
    for _ in rounds(ended):
        key = b64(f"load/{number}/{at % KEYS:04}")
        begun = time.monotonic()
        server.ask("/v3/kv/put", {"key": key, "value": VALUE})
        took = time.monotonic() - begun
        with tally.lock:
            tally.put_seconds.append(took)
        at += 1
        time.sleep(WRITER_PAUSE_SECONDS)


def read(server, tally, number, ended):
    at = 0
    for _ in rounds(ended):
        key = b64(f"load/{number}/{at % KEYS:04}")
        server.ask("/v3/kv/range", {"key": key, "serializable": at % 2 == 0})
        if at % 10 == 0:
            server.ask("/v3/kv/range", {"key": b64("load/"), "range_end": b64("load0"), "limit": 100})
        if at % 50 == 0:
            server.ask("/v3/kv/range", {"key": b64("load/"), "range_end": b64("load0")})
        if at % 5 == 0:
            server.ask(
                "/v3/kv/txn",
                {
                    "compare": [{"key": key, "target": "VERSION", "result": "GREATER", "version": "0"}],
                    "success": [{"request_put": {"key": b64(f"txn/{at % 100}"), "value": VALUE}}],
                    "failure": [{"request_put": {"key": b64(f"txn/{at % 100}"), "value": VALUE}}],
                },
            )
            with tally.lock:
                tally.puts_in_txns += 1
        at += 1
        time.sleep(READER_PAUSE_SECONDS)


def run_other_requests(server, tally, number, ended):
    lease = 7000
    for _ in rounds(ended):
        lease += 1
        server.ask("/v3/lease/grant", {"TTL": 3600, "ID": lease})
        server.ask("/v3/kv/put", {"key": b64(f"leased/{lease}"), "value": VALUE, "lease": lease})
        server.ask("/v3/lease/keepalive", {"ID": lease})
        server.ask("/v3/lease/revoke", {"ID": lease})
        server.ask("/v3/lease/revoke", {"ID": lease}, status=404)
        server.ask("/v3/kv/deleterange", {"key": b64("txn/"), "range_end": b64("txn0")})
        server.ask("/v3/kv/put", {"key": ""}, status=400)
        revision = int(server.ask("/v3/kv/range", {"key": b64("x"), "count_only": True})["header"]["revision"])
        if lease % 10 == 1:
            server.ask("/v3/kv/compaction", {"revision": revision - 1, "physical": True})
        time.sleep(OTHER_PAUSE_SECONDS)
    server.ask("/v3/maintenance/defragment", {})


def watch_lines(address, ended):
    """Opens watches over HTTP, one after the other."""
    body = json.dumps({"create_request": {"key": b64("load/"), "range_end": b64("load0")}})
    for _ in rounds(ended):
        connection = http.client.HTTPConnection(address.hostname, address.port, timeout=ANSWER_SECONDS_MAX)
        connection.request("POST", "/v3/watch", body)
        response, until = connection.getresponse(), time.monotonic() + WATCH_SECONDS
        response.readline()
        connection.sock.settimeout(WATCH_SILENCE_SECONDS_MAX)
        with contextlib.suppress(TimeoutError):
            while time.monotonic() < until and not ended() and response.readline():
                pass
        connection.close()


def watch_frames(address, ended):
    """Opens watches over WebSocket, one after the other. Discards the events."""
    request = json.dumps({"create_request": {"key": b64("load/"), "range_end": b64("load0")}}).encode()
    mask = b"mask"
    masked = bytes(byte ^ mask[at % 4] for at, byte in enumerate(request))
    hello = (
        f"GET /v3/watch HTTP/1.1\r\nHost: {address.netloc}\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
        f"Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: {base64.b64encode(bytes(16)).decode()}\r\n\r\n"
    )
    for _ in rounds(ended):
        with socket.create_connection((address.hostname, address.port), ANSWER_SECONDS_MAX) as connection:
            connection.sendall(hello.encode() + bytes([0x81, 0x80 | len(request)]) + mask + masked)
            received = b""
            while b'"created"' not in received:
                received += connection.recv(65536) or sys.exit(f"the server closed the WebSocket: {received!r}")
            connection.settimeout(WATCH_SILENCE_SECONDS_MAX)
            until = time.monotonic() + WATCH_SECONDS
            with contextlib.suppress(TimeoutError):
                while time.monotonic() < until and not ended() and connection.recv(65536):
                    pass


def set_quota(server: str) -> None:
    """Sets a quota that the writers exceed. It only reports, so all puts succeed."""
    body = json.dumps({"keys": 1, "report_only": True}).encode()
    request = urllib.request.Request(f"{server}/quota/load/", body, {"Content-Type": "application/json"}, method="PUT")
    urllib.request.urlopen(request, timeout=ANSWER_SECONDS_MAX).close()


def main(server, *command):
    set_quota(server)
    address = urllib.parse.urlsplit(server)
    tally, stop = Tally(), threading.Event()
    failures = []

    def ended():
        return stop.is_set() or bool(failures)

    def guarded(work):
        try:
            work()
        except BaseException as failure:  # A failure ends all threads.
            failures.append(failure)

    def caller(work, number):
        return lambda: work(Server(address, tally), tally, number, ended)

    works = [caller(write, number) for number in range(WRITERS)]
    works += [caller(read, number) for number in range(2)]
    works += [caller(run_other_requests, 0), lambda: watch_lines(address, ended), lambda: watch_frames(address, ended)]
    threads = [threading.Thread(target=guarded, args=[work]) for work in works]
    for thread in threads:
        thread.start()
    guarded(lambda: subprocess.run(command, stdout=sys.stderr, check=True))
    stop.set()
    for thread in threads:
        thread.join()
    if failures:
        raise failures[0]
    puts = tally.calls["/v3/kv/put"] - tally.calls["/v3/lease/grant"]  # One of the two puts of each round is invalid.
    print(
        json.dumps(
            {
                "calls": tally.calls,
                "puts": puts + tally.puts_in_txns,
                "put_seconds_median": statistics.median(tally.put_seconds),
                "puts_of_one_writer": min(len(tally.put_seconds) // WRITERS, puts),
            }
        )
    )


if __name__ == "__main__":
    if len(sys.argv) < 3:
        raise SystemExit(__doc__)
    main(*sys.argv[1:])
