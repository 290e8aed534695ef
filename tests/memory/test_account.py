"""Compares the memory that a member counts with the growth of its anonymous memory, for each kind of use."""

import fcntl
import json
import os
import random
import signal
import sys
import termios

from crowd import request
from kit.client import put_op, span, until
from kit.launcher import HOST, reserve_port
from limited import MIB, Scenario

RATIO_MIN, RATIO_MAX = 0.9, 1.5
# Memory of the kernel, memory that is only kept free, and buffers that fill and empty within a fixed size.
OTHER_USES = ("sockets", "reserved", "writes")
# Up to this limit, the allocator returns large blocks at once, so that earlier peaks do not hide a growth.
LIMIT = 1024 * MIB
# Commits of this size keep the buffers for writes small beside the growth that a test measures.
FLAGS = ("--backend-batch-limit=1000", "--snapshot-count=64", "--snapshot-catchup-entries=0", "--unsafe-no-fsync")
# A scrub starts after a minute. Each of its reads holds up to 2 MiB for a moment, which would count as growth.
FLAGS += ("--scrub-interval=0",)


def counted_bytes(member):
    """Returns the counted memory of the process. Before the account, a member counted only its keys."""
    uses = member.uses()
    if not uses:
        return member.metric("revgate_key_memory_bytes")
    return sum(size for use, size in uses.items() if use not in OTHER_USES)


def unsent_bytes(client):
    return int.from_bytes(fcntl.ioctl(client, termios.TIOCOUTQ, bytes(4)), sys.byteorder)


def repeat(add, count):
    for _ in range(count):
        add()


class Account(Scenario):
    def start(self, *flags):
        return self.member(LIMIT, *FLAGS, *flags).run()

    def check(self, member, grow, count):
        """Calls `grow` with a part of `count` to fill the buffers and caches, and then with `count`."""

        def figures():
            return counted_bytes(member), member.anonymous_bytes()

        grow(count // 3)
        before = figures()
        grow(count)
        counted, anonymous = (after - first for after, first in zip(figures(), before, strict=True))
        result = f"{counted / count:.0f} bytes counted, {anonymous / count:.0f} used: {counted / anonymous:.2f}"
        print(f"ratio of {self._testMethodName}: {result}")
        self.assertTrue(RATIO_MIN <= counted / anonymous <= RATIO_MAX, result)

    def check_writes(self, member, write, count, step=1):
        def grow(count):
            repeat(write, count // step)
            member.call("maintenance/hash")

        self.check(member, grow, count)

    def check_keys(self, count, **options):
        member = self.start()
        self.check_writes(member, lambda: member.put_batch("session", **options), count, 128)

    def check_clients(self, kind, count=1500, is_tls=False):
        member = self.member(LIMIT, *FLAGS, *["--auto-tls"] * is_tls)
        port = member.port
        if is_tls:
            port = self.enterContext(reserve_port()).getsockname()[1]
            member.listen_urls += f",https://{HOST}:{port}"
        member.run()
        add = getattr(self.crowd(port, is_tls=is_tls), kind)
        self.check(member, lambda count: repeat(add, count), count)

    def check_waiters(self, kind):
        member = self.start()
        member.request("PUT", "/lock/busy?ttl=600")
        member.lock("busy-rpc", member.grant())
        crowd, waiters = self.crowd(member.port), 0

        def all_wait():
            if kind == "socket_waiter":
                crowd.send_pongs()
            return member.metric("etcd_debugging_mvcc_watch_stream_total") == waiters

        def grow(count):
            nonlocal waiters
            for _ in range(count // 50):
                repeat(getattr(crowd, kind), 50)
                waiters += 50
                until(all_wait, "all clients wait")

        self.check(member, grow, 1200)

    def test_http2_connections_after_refusals(self):
        self.check_clients("http2_after_refusals", count=15)

    def test_keys(self):
        self.check_keys(384_000)

    def test_long_keys(self):
        self.check_keys(38_400, name_bytes=1000)

    def test_very_long_keys_in_random_order(self):
        member, choice = self.start(), random.Random(1)

        def write():
            names = [f"{choice.getrandbits(64):016x}".rjust(10_000, "k") for _ in range(20)]
            member.call("kv/txn", success=[put_op(name, "v") for name in names])

        self.check_writes(member, write, 6000, 20)

    def test_keys_with_a_ttl(self):
        self.check_keys(192_000, ttl=3600)

    def test_long_keys_with_a_ttl(self):
        self.check_keys(19_200, name_bytes=1000, ttl=3600)

    def test_history(self):
        member = self.start()
        batches = [[put_op(f"key/{batch}/{number}") for number in range(128)] for batch in range(100)]
        self.check_writes(member, lambda: [member.txn(*batch) for batch in batches], 384_000, 12_800)

    def test_keys_of_one_lease(self):
        member = self.start()
        lease = member.grant()

        def write():
            batch = next(member.batches)
            member.txn(*(put_op(f"events/{batch:05}{number:03}", lease=lease) for number in range(128)))

        self.check_writes(member, write, 192_000, 128)

    def test_leases(self):
        member = self.start()
        crowd = self.crowd(member.port)
        self.check_writes(member, lambda: crowd.calls("/etcdserverpb.Lease/LeaseGrant", b"\x08\x90\x1c"), 120_000, 200)

    def test_tokens(self):
        member = self.start("--bcrypt-cost=4")
        member.call("auth/user/add", name="root", password="secret")
        member.call("auth/user/grant", user="root", role="root")
        member.call("auth/enable")
        crowd = self.crowd(member.port)
        login = b"\x0a\x04root\x12\x06secret"
        member.log_in("root", "secret")
        self.check_writes(member, lambda: crowd.calls("/etcdserverpb.Auth/Authenticate", login, 20), 12_000, 20)

    def test_users(self):
        member = self.start()

        def write():
            role = f"role-{next(member.batches)}"
            member.call("auth/role/add", name=role)
            for number in range(10):
                permission = {"permType": "READ", **span(f"{role}/{number:03000}/")}
                member.call("auth/role/grant", name=role, perm=permission)

        self.check_writes(member, write, 300)

    def test_http1_connections(self):
        self.check_clients("http1")

    def test_http1_connections_after_an_upload(self):
        self.check_clients("http1_after_upload", 300)

    def test_http2_connections(self):
        self.check_clients("http2")

    def test_http1_connections_with_tls(self):
        self.check_clients("http1", 600, is_tls=True)

    def test_http2_connections_with_tls(self):
        self.check_clients("http2", 600, is_tls=True)

    def test_event_streams(self):
        self.check_clients("event_stream")

    def test_json_streams(self):
        self.check_clients("json_stream")

    def test_websockets(self):
        self.check_clients("websocket")

    def test_websockets_with_tls(self):
        self.check_clients("websocket", 600, is_tls=True)

    def test_held_keys(self):
        self.check_clients("held_key")

    def test_grpc_streams(self):
        self.check_clients("grpc_stream", 3000)

    def test_grpc_clients(self):
        self.check_clients("grpc_client")

    def test_watches(self):
        self.check_clients("watches", 450)

    def test_waiters(self):
        self.check_waiters("waiter")

    def test_waiters_on_websockets(self):
        self.check_waiters("socket_waiter")

    def test_grpc_waiters(self):
        self.check_waiters("grpc_waiter")

    def test_events(self):
        member = self.start()
        crowd = self.crowd(member.port)

        def write():
            key = f"large/{next(member.batches)}"
            crowd.stalled_watcher(key)
            # The kernel takes the first events.
            repeat(lambda: member.put(key, bytes(500_000)), 12)

        self.check_writes(member, write, 45)

    def test_responses(self):
        member = self.start()
        for number in range(10):
            member.put(f"large/{number}", bytes(600_000))
        crowd = self.crowd(member.port)
        body = json.dumps({"success": [{"request_range": span("large/")}]}).encode()

        def read():
            crowd.unread(request("POST", "/v3/kv/txn", body))
            crowd.sockets[-1].recv(1)

        self.check(member, lambda count: repeat(read, count), 6)

    def test_requests(self):
        member = self.start()
        crowd = self.crowd(member.port)

        def grow(count):
            repeat(crowd.upload, count)
            until(lambda: member.uses()["requests"] == len(crowd.sockets) * 1_000_000, "all uploads have begun")
            until(lambda: not any(map(unsent_bytes, crowd.sockets)), "all uploads have arrived")

        self.check(member, grow, 21)

    def test_waiting_writes(self):
        leader, *followers = self.cluster(LIMIT, "--election-timeout=8000")
        for follower in followers:
            os.kill(follower.child.pid, signal.SIGSTOP)
        crowd = self.crowd(leader.port)

        def grow(count):
            repeat(lambda: crowd.unread(request("PUT", "/kv/small", bytes(1_000))), count)
            until(lambda: leader.metric("etcd_server_proposals_pending") == len(crowd.sockets), "all writes wait")

        self.check(leader, grow, 900)
