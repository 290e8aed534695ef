"""Runs the mixed load from which a release gets its profile.

The load differs from every benchmark. The compiler optimizes code for size if this load never runs it, so it uses each
frequent kind of work: on one member without logins, and on three members with them.
"""

import argparse
import contextlib
import http.client
import json
import random
import tempfile
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor

from features.follow import MARKER, Connection, Grpc, WebSocket, field
from kit.client import Client, b64, put_op, span
from kit.launcher import HOST, WAIT_SECONDS_MAX, Member, form_cluster, start_all

FOLDERS, NAMES, WATCHERS = 20, 300, 12
# Pairs of concurrent clients and the steps of each.
PHASES = (1, 2000), (24, 400)
GRPC_ROUNDS, GRPC_CALLS_IN_FLIGHT = 400, 12
VALUE_BYTES = 20, 100, 700, 3000, 9000


class Application:
    """A client with one connection. Each step is a random request."""

    def __init__(self, client: Client, seed: int) -> None:
        self.random, self.headers = random.Random(seed), client.headers | {"Accept": "*/*", "User-Agent": "training"}
        self.connection = http.client.HTTPConnection(HOST, client.port, timeout=WAIT_SECONDS_MAX)

    def send(self, method: str, path: str, body: object = None, headers: dict[str, str] | None = None) -> None:
        content = body if body is None or isinstance(body, str) else json.dumps(body)
        self.connection.request(method, path, content, self.headers | (headers or {}))
        response = self.connection.getresponse()
        text = response.read()
        # Random requests also miss keys, fail conditions, and find locks taken.
        assert response.status < 400 or response.status in (404, 412, 423), (method, path, text)

    def step(self) -> None:
        folder = f"app/{self.random.randrange(FOLDERS)}/"
        key, other = (f"{folder}item-{number}" for number in self.random.sample(range(NAMES), 2))
        value = self.random.randbytes(self.random.choice(VALUE_BYTES) // 2).hex()
        puts = [{"put": f"{key}/{number}", "value": value[:200]} for number in range(8)]
        compare = {"key": b64(key), "target": "MOD", "result": "GREATER", "mod_revision": 0}
        update = {"compare": [compare], "success": [put_op(key, value)], "failure": [{"request_range": span(key)}]}
        requests: list[tuple[int, Callable[[], None]]] = [
            (25, lambda: self.send("GET", f"/kv/{key}")),
            (20, lambda: self.send("PUT", f"/kv/{key}", value)),
            (3, lambda: self.send("PUT", f"/kv/{key}?ttl=5", value)),
            (3, lambda: self.send("PUT", f"/kv/{key}", value, {"If-Match": "*"})),
            (3, lambda: self.send("DELETE", f"/kv/{key}")),
            (3, lambda: self.send("POST", f"/kv/{folder}count?add=1")),
            (3, lambda: self.send("GET", f"/kv/{folder}?limit=40", None, {"Accept-Encoding": "gzip"})),
            (4, lambda: self.send("POST", "/kv", {"if": [{"key": other, "exists": True}], "do": puts})),
            (1, lambda: self.send("PUT", f"/lock/locks/{key}?ttl=2", "holder")),
            (12, lambda: self.send("POST", "/v3/kv/range", span(key))),
            (3, lambda: self.send("POST", "/v3/kv/range", span(folder) | {"limit": 100})),
            (10, lambda: self.send("POST", "/v3/kv/put", {"key": b64(key), "value": b64(value)})),
            (6, lambda: self.send("POST", "/v3/kv/txn", update)),
        ]
        self.random.choices([request for _, request in requests], [weight for weight, _ in requests])[0]()


def run_applications(clients: list[Client]) -> None:
    def run(seed: int, steps: int) -> None:
        application = Application(clients[seed % len(clients)], seed)
        with contextlib.closing(application.connection):
            for _ in range(steps):
                application.step()

    for count, steps in PHASES:
        with ThreadPoolExecutor(count) as pool:
            list(pool.map(run, range(count), [steps] * count))


def run_grpc(member: Member) -> None:
    """Writes and reads as the API server of Kubernetes does."""
    client, chance = Grpc(member.port), random.Random(0)
    with client.socket:
        for number in range(GRPC_ROUNDS):
            for _ in range(GRPC_CALLS_IN_FLIGHT if number % 2 else 1):
                key = field(1, b"app/%d/item-%d" % (chance.randrange(FOLDERS), chance.randrange(NAMES)))
                put = key + field(2, MARKER + chance.randbytes(chance.choice(VALUE_BYTES)))
                # The compare holds if the key does not exist.
                txn = field(1, field(3, key[2:])) + field(2, field(2, put)) + field(3, field(2, put))
                for method, message in ("KV/Range", key), ("KV/Txn", txn), ("KV/Put", put):
                    client.start(method, [message])
            if number % 20 == 0:
                client.start("KV/Range", [field(1, b"app/1") + field(2, b"app/3")])
            client.wait()


def watch_plain(member: Member) -> Connection:
    watcher = Connection(member.port, b'"put"')
    head = f"GET /kv/app/1/?watch&initial HTTP/1.1\r\nHost: {HOST}\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
    watcher.socket.sendall(f"{head}Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: {'A' * 22}==\r\n\r\n".encode())
    return watcher


@contextlib.contextmanager
def watching(member: Member) -> Iterator[None]:
    """Keeps watchers of each kind reading."""

    def read(watcher: Connection) -> None:
        # The member ends the watches when it stops.
        with contextlib.suppress(OSError, AssertionError):
            while True:
                watcher.read()

    keys = [b"app/%d/item-%d" % (folder, name) for folder in (1, 2) for name in range(NAMES // 3)]
    watchers: list[Connection] = [kind(member.port) for kind in (Grpc, WebSocket) for _ in range(WATCHERS // 2)]
    for watcher in watchers:
        watcher.watch(keys)
    watchers += [watch_plain(member) for _ in range(WATCHERS)]
    for watcher in watchers:
        threading.Thread(target=read, args=(watcher,), daemon=True).start()
    yield
    assert all(watcher.events for watcher in watchers), "a watcher has received nothing"


def maintain(member: Member, client: Client) -> None:
    revision = client.revision()
    client.history(2, revision)
    client.compact(revision - 100)
    client.hash()
    client.call("maintenance/defragment")
    client.request("GET", "/metrics")
    # A start reads the whole data file.
    assert member.stop() == 0
    member.run()
    client.records(serializable=True)


def enable_logins(client: Client) -> None:
    client.call("auth/user/add", name="root", password="training")
    client.call("auth/user/grant", user="root", role="root")
    client.call("auth/enable")


def train(program: str, size: int) -> None:
    with tempfile.TemporaryDirectory() as work, contextlib.ExitStack() as stack:
        members = [Member([program, "serve"], f"{work}/m{number}") for number in range(size)]
        for member in members:
            stack.callback(member.close)
        form_cluster(members)
        start_all(members)
        clients = [Client(member.port) for member in members]
        with watching(members[-1]):
            run_applications(clients)
            for member in members:
                run_grpc(member)
        maintain(members[0], clients[0])
        if size > 1:
            enable_logins(clients[0])
            run_applications([client.as_user("root", "training") for client in clients])
        # A member writes its profile only if it stops in order.
        for member in members:
            assert member.stop() == 0, member.failure("has failed")


def main() -> None:
    parser = argparse.ArgumentParser("benches/run training", description=__doc__)
    parser.add_argument("revgate")
    options = parser.parse_args()
    for cluster_size in 1, 3:
        train(options.revgate, cluster_size)


if __name__ == "__main__":
    main()
