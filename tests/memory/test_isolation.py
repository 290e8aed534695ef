"""One quick client works beside each kind of slow or greedy client, in an order that MEMORY_SEED selects.

No test depends on a time. With `--capture no`, each prints the longest wait of the quick client.
"""

import contextlib
import json
import os
import random
import socket
import time

from crowd import Http2, expect, field, read_until, request
from kit.client import b64, until
from kit.launcher import HOST, WAIT_SECONDS_MAX
from limited import MIB, Scenario
from slow_clients import KINDS, RANGE, SlowClients

SEED, ROUNDS = int(os.environ.get("MEMORY_SEED", "1")), int(os.environ.get("MEMORY_ROUNDS", "1"))
SLOW_CLIENTS = 80
VALUE_BYTES = 1_000_000
SLOW_USES = ("requests", "responses", "events", "transfers")


class QuickClient:
    """Makes each kind of request that needs memory, and keeps a watch on the Unix socket."""

    def __init__(self, member, socket_path, choice):
        self.member, self.choice = member, choice
        self.watch = socket.socket(socket.AF_UNIX)
        self.watch.settimeout(WAIT_SECONDS_MAX)
        self.watch.connect(socket_path)
        self.watch.sendall(request("GET", "/kv/quick?watch&initial"))
        expect(self.watch, b"synced")

    def close(self):
        self.watch.close()

    def put_and_watch(self):
        mark = f"{self.choice.getrandbits(64):x}".encode()
        self.member.request("PUT", "/kv/quick", b"v" * 50_000 + mark)
        read_until(self.watch, mark)

    def get_over_grpc(self):
        with socket.create_connection((HOST, self.member.port), WAIT_SECONDS_MAX) as client:
            Http2(client).call(RANGE, field(1, b"folder/00"), ends=True)

    def longest_wait(self):
        calls = [
            self.put_and_watch,
            self.get_over_grpc,
            lambda: self.member.request("GET", "/kv/large"),
            lambda: self.member.request("GET", "/kv/folder/?values=false"),
            lambda: self.member.count("folder/"),
            lambda: self.member.call("kv/range", key=b64("folder/"), range_end=b64("folder/05")),
            lambda: self.member.request("GET", "/metrics"),
            lambda: self.member.request("GET", "/readyz"),
        ] * (2 * ROUNDS)
        waits = []
        for call in self.choice.sample(calls, len(calls)):
            began = time.monotonic()
            call()
            waits.append(time.monotonic() - began)
        return max(waits)


class Isolation(Scenario):
    def run_campaign(self, limit):
        """Yields each kind of slow client, and the number of them that the member has closed."""
        choice, socket_path = random.Random(SEED), str(self.work / "socket")
        member = self.member(limit, "--unsafe-no-fsync")
        member.listen_urls += f",unix://{socket_path}"
        member.run()
        member.request("PUT", "/kv/large", choice.randbytes(VALUE_BYTES))
        for number in range(40):
            member.request("PUT", f"/kv/folder/{number:02}", choice.randbytes(VALUE_BYTES // 10))

        def watchers():
            return member.metric("etcd_debugging_mvcc_watcher_total")

        quick = self.enterContext(contextlib.closing(QuickClient(member, socket_path, choice)))
        waits = {"alone": quick.longest_wait()}
        for kind in choice.sample(KINDS, len(KINDS)):
            with contextlib.closing(SlowClients(member.port, socket_path)) as slow:
                for _ in range(SLOW_CLIENTS):
                    getattr(slow, kind)()
                if kind.startswith("watch"):
                    until(lambda: watchers() == 1 + SLOW_CLIENTS, "all clients watch")
                    member.request("PUT", "/kv/live", choice.randbytes(VALUE_BYTES))
                waits[kind] = quick.longest_wait()
                yield kind, slow.closed
            until(lambda: watchers() == 1 and not any(map(member.uses().get, SLOW_USES)), "the slow clients have left")
        figures = json.dumps({kind: round(1000 * seconds) for kind, seconds in sorted(waits.items())})
        print(f"longest waits in ms at {limit // MIB} MiB: {figures}")
        print(f"paced writes: {member.metric('revgate_watch_delayed_writes_total'):.0f}")

    def test_slow_clients_keep_their_connections_while_the_memory_suffices(self):
        for kind, closed in self.run_campaign(512 * MIB):
            self.assertEqual(closed, 0, kind)

    def test_the_quick_client_works_while_slow_ones_need_more_than_the_memory(self):
        for kind, closed in self.run_campaign(128 * MIB):
            self.assertLess(closed, SLOW_CLIENTS, kind)
