"""The examples, behind a proxy that fails their first requests, and with members that are killed."""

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
FORBIDDEN = b"HTTP/1.0 403 Forbidden\r\n\r\n"
TRUNCATED = b'HTTP/1.0 200 OK\r\nContent-Length: 99\r\n\r\n{"header'
LOCKED = b"HTTP/1.0 423 Locked\r\n\r\nother"


class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        body, name = self.rfile.read(int(self.headers["Content-Length"] or 0)), self.path.rpartition("/")[2]
        # The queries of lock.sh contain random values.
        name = "renew" if name.endswith("&renew") else "lock" if name.startswith("lock?") else name
        name = name.partition("?idempotency_ttl=")[0]
        if faults := self.server.faults.get(name):
            self.wfile.write(faults.pop(0))
            return
        response = send(self.server.store.url + self.path, self.command, body, dict(self.headers))
        self.wfile.write(b"HTTP/1.0 %d Passed\r\n\r\n%s" % (response.status, response.read()))
        self.server.passed.add(name)

    do_GET = do_PUT = do_DELETE = do_POST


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
    proxy.faults.update(grant=[TRUNCATED], kv=[FORBIDDEN] + [REFUSED] * 3, revoke=[REFUSED] * 3)
    proxy.faults["kv?prefix=services%2Fweb%2F&limit=10000"] = [b""]
    with running(proxy, *registry, "register", "web", "a:80") as example:
        example.wait_ready(lambda: "registered" in example.log_text())
        assert run(*registry, "list", "web", env=proxy.env).stdout == "a:80\n"
        assert example.stop(signal.SIGINT) == 0
    assert not any(proxy.faults.values())
    assert call(f"{proxy.store.url}/kv/")["count"] == 0


def test_the_elected_registry_survives_a_member_and_its_own_leader(start):
    store, program = start(size=3), ROOT / "examples/elected_registry.py"
    assert len(program.read_text().splitlines()) <= 30

    def is_leader(member):
        status = call(f"{member.url}/v3/maintenance/status", "POST", {})
        return status["leader"] == status["header"]["member_id"]

    # All instances begin with the leader of the cluster.
    *_, survivor, victim = members = sorted(store.members, key=is_leader)
    env = {**os.environ, "REVGATE_ENDPOINT": ",".join(member.url for member in reversed(members))}

    def begin(address):
        command = ["env", "--default-signal=INT", sys.executable, program, address]
        instance = Process(command, store.directory / f"{address}.log", env)
        store.stack.callback(instance.close)
        return instance.start()

    def await_published():
        expected = " ".join(sorted(instances))
        until(lambda: call(f"{survivor.url}/kv/upstreams?meta")["value"] == expected, f"'{expected}' is published")

    instances = {address: begin(address) for address in "ab"}
    await_published()
    victim.kill()
    instances["c"] = begin("c")
    await_published()
    elected = until(lambda: call(f"{survivor.url}/lock/publisher")["holder"], "an instance is elected")
    assert f"{elected} is elected" in instances[elected].log_text()
    instances.pop(elected).kill()
    await_published()
    assert [instance.stop(signal.SIGINT) for instance in instances.values()] == [0, 0]
    assert call(f"{survivor.url}/kv/instances/")["count"] == 0


def test_the_lock_survives_failed_requests_but_not_the_end_of_its_lease(proxy, start):
    proxy.faults.update(lock=[TRUNCATED, *[LOCKED] * 5, REFUSED], renew=[REFUSED, b""])
    with running(proxy, ROOT / "examples/lock.sh", "job", "sh", "-c", "echo working; sleep 600") as example:
        example.wait_ready(lambda: "working" in example.log_text() and "renew" in proxy.passed)
        assert not any(proxy.faults.values())
        for lease in call(f"{proxy.store.url}/v3/lease/leases", "POST", {})["leases"]:
            call(f"{proxy.store.url}/v3/lease/revoke", "POST", lease)
        assert until(example.exit_code, "the script ends") == 1
        assert "the lock has expired" in example.log_text()

    # With a list of members, the script survives the loss of the first one.
    store, script = start(size=3), ROOT / "examples/lock.sh"
    first, survivor, _ = store.members
    env = {**os.environ, "REVGATE_ENDPOINT": ",".join(member.url for member in store.members)}
    # Without a renewal, the script would stop its command after 11 s.
    example = Process([script, "job", "sh", "-c", "echo working; sleep 13"], store.directory / "example.log", env)
    store.stack.callback(example.close)
    example.start().wait_ready(lambda: "working" in example.log_text())
    first.kill()
    until(lambda: example.exit_code() is not None, "the script ends")
    assert example.exit_code() == 0, example.log_text()
    # Another member grants the lock.
    assert run(script, "job", "echo", "done", env=env).stdout == "done\n"
    # Another member releases the lock.
    store.start()
    run(script, "job", "sh", "-c", f"kill -9 {first.child.pid}", env=env)
    assert call(f"{survivor.url}/kv/job/")["count"] == 0
