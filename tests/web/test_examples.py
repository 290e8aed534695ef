"""The examples, behind a proxy that fails their first requests."""

import contextlib
import os
import signal
import sys
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest
from kit.client import send
from kit.launcher import HOST, Process
from servers import ROOT, call, run, until

REFUSED = b"HTTP/1.0 503 Service Unavailable\r\n\r\n"
TRUNCATED = b'HTTP/1.0 200 OK\r\nContent-Length: 99\r\n\r\n{"header'
STREAM_ERROR = b'HTTP/1.0 200 OK\r\n\r\n{"error":{"code":14,"message":"etcdserver: no leader"}}'


class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        body, name = self.rfile.read(int(self.headers["Content-Length"])), self.path.rpartition("/")[2]
        if faults := self.server.faults.get(name):
            self.wfile.write(faults.pop(0))
            return
        response = send(self.server.store.url + self.path, "POST", body)
        self.wfile.write(b"HTTP/1.0 %d Passed\r\n\r\n%s" % (response.status, response.read()))
        self.server.passed.add(name)


@pytest.fixture
def proxy(start):
    with ThreadingHTTPServer((HOST, 0), Handler) as server:
        server.store, server.faults, server.passed = start(), {}, set()
        server.env = {**os.environ, "REVGATE_ENDPOINT": f"http://{HOST}:{server.server_port}"}
        threading.Thread(target=server.serve_forever, args=[0.05], daemon=True).start()
        yield server
        server.shutdown()


@contextlib.contextmanager
def running(proxy, *command):
    # The suite may have been started with SIGINT ignored.
    process = Process(["env", "--default-signal=INT", *command], proxy.store.directory / "example.log", proxy.env)
    try:
        yield process.start()
    finally:
        process.stop()


def test_the_registry_survives_failed_requests(proxy):
    registry = [sys.executable, ROOT / "examples/registry.py"]
    proxy.faults.update(grant=[TRUNCATED], put=[REFUSED] * 3, keepalive=[STREAM_ERROR])
    proxy.faults.update(range=[b""], revoke=[REFUSED] * 3)
    with running(proxy, *registry, "register", "web", "a:80") as example:
        example.wait_ready(lambda: "registered" in example.log_text())
        assert run(*registry, "list", "web", env=proxy.env).stdout == "a:80\n"
        assert example.stop(signal.SIGINT) == 0
    assert not any(proxy.faults.values())


def test_the_lock_survives_failed_requests_but_not_the_end_of_its_lease(proxy):
    proxy.faults.update(grant=[TRUNCATED], lock=[REFUSED], keepalive=[STREAM_ERROR])
    with running(proxy, ROOT / "examples/lock.sh", "job", "sh", "-c", "echo working; sleep 600") as example:
        example.wait_ready(lambda: "working" in example.log_text() and "keepalive" in proxy.passed)
        for lease in call(f"{proxy.store.url}/v3/lease/leases", "POST", {})["leases"]:
            call(f"{proxy.store.url}/v3/lease/revoke", "POST", lease)
        assert until(example.exit_code, "the script ends") == 1
        assert "the lease has expired" in example.log_text()
