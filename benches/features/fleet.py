"""Compares revgate with etcd under a fleet of clients: benches/run fleet REVGATE ETCD [--clients N].

Each client has its own address, watches a key and renews a lease, on one follower of three members. It uses one
connection over gRPC, or two WebSockets. Then that member is killed, and all clients move to the other follower.
"""

import argparse
import asyncio
import base64
import contextlib
import http.client
import json
import re
import resource
import socket
import statistics
import struct
import tempfile
import time
from collections.abc import Callable
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from pathlib import Path
from typing import Any

from kit.launcher import HOST, Member, form_cluster

TTL_SECONDS, GETS_SECONDS, WAIT_SECONDS_MAX = 45, 15, 120
# Descriptors that a member needs for other things than streams.
SPARE_DESCRIPTORS = 2_500
WATCH_STREAM, LEASE_STREAM = 1, 3
DATA, HEADERS, SETTINGS, PING = 0, 1, 4, 6
UPGRADE = (
    "GET {} HTTP/1.1\r\nHost: localhost\r\nConnection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\n"
    "Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n"
)


def call(connection: http.client.HTTPConnection, path: str, body: object) -> Any:
    connection.request("POST", f"/v3/{path}", json.dumps(body))
    response = connection.getresponse()
    text = response.read()
    assert response.status == http.HTTPStatus.OK, text
    return json.loads(text)


def call_once(port: int, path: str) -> Any:
    with contextlib.closing(http.client.HTTPConnection(HOST, port, timeout=WAIT_SECONDS_MAX)) as connection:
        return call(connection, path, {})


def grant(port: int, leases: range) -> None:
    with contextlib.closing(http.client.HTTPConnection(HOST, port, timeout=WAIT_SECONDS_MAX)) as connection:
        for lease in leases:
            call(connection, "lease/grant", {"ID": lease, "TTL": TTL_SECONDS})


def get_p99_ms(port: int) -> float:
    times, end = [], time.monotonic() + GETS_SECONDS
    with contextlib.closing(http.client.HTTPConnection(HOST, port, timeout=WAIT_SECONDS_MAX)) as connection:
        while (began := time.monotonic()) < end:
            call(connection, "kv/range", {"key": "YQ=="})
            times.append(time.monotonic() - began)
            time.sleep(0.005)
    return statistics.quantiles(times, n=100)[-1] * 1_000


def anonymous_kib(member: Member) -> int:
    assert member.child
    return int(re.findall(r"RssAnon:\s+(\d+)", Path(f"/proc/{member.child.pid}/status").read_text())[0])


def frame(kind: int, flags: int, stream: int, data: bytes = b"") -> bytes:
    return struct.pack(">IBI", len(data) << 8 | kind, flags, stream) + data


def grpc_call(stream: int, path: str) -> bytes:
    fields = {":method": "POST", ":scheme": "http", ":path": path, ":authority": HOST, "te": "trailers"}
    fields["content-type"] = "application/grpc"
    text = "".join(f"\0{chr(len(name))}{name}{chr(len(value))}{value}" for name, value in fields.items())
    return frame(HEADERS, 4, stream, text.encode())


def grpc_message(stream: int, message: bytes) -> bytes:
    return frame(DATA, 0, stream, struct.pack(">BI", 0, len(message)) + message)


def socket_frame(payload: bytes, opcode: int = 1) -> bytes:
    return bytes([0x80 | opcode, 0x80 | len(payload), 0, 0, 0, 0]) + payload


class Link(asyncio.Protocol):
    """A connection that reports the streams on which a response has arrived."""

    def __init__(self, first: dict[int, bytes], on_response: Callable[[int], None]) -> None:
        self.first, self.on_response, self.received, self.is_upgraded = first, on_response, b"", False
        self.transport: asyncio.WriteTransport | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.WriteTransport)
        self.transport = transport
        self.send(self.first[0])

    def send(self, data: bytes) -> None:
        if self.transport and not self.transport.is_closing():
            self.transport.write(data)


class GrpcLink(Link):
    def data_received(self, data: bytes) -> None:
        self.received += data
        while len(self.received) >= 9 and len(self.received) >= (end := 9 + int.from_bytes(self.received[:3])):
            word, flags, stream = struct.unpack_from(">IBI", self.received)
            kind, payload, self.received = word & 255, self.received[9:end], self.received[end:]
            if kind == DATA and payload:
                self.on_response(stream)
            elif kind in (SETTINGS, PING) and not flags & 1:
                self.send(frame(kind, 1, 0, payload if kind == PING else b""))


class SocketLink(Link):
    def data_received(self, data: bytes) -> None:
        stream = max(self.first)
        if not self.is_upgraded:
            assert data.startswith(b"HTTP/1.1 101"), data
            self.is_upgraded = True
            self.send(self.first[stream])
        elif data[0] == 0x89:
            self.send(socket_frame(data[2 : 2 + data[1]], 10))
        if b'"result"' in data:
            self.on_response(stream)


class Client:
    def __init__(self, number: int, is_grpc: bool) -> None:
        self.number, self.is_grpc, self.links = number, is_grpc, list[Link]()
        self.waiting, self.resumed = set[int](), asyncio.Event()
        key, lease = b"fleet/%06d" % number, bytes([number & 127 | 128, number >> 7 & 127 | 128, number >> 14])
        create = {"create_request": {"key": base64.b64encode(key).decode()}}
        if is_grpc:
            self.watch = grpc_message(WATCH_STREAM, bytes([10, len(key) + 2, 10, len(key)]) + key)
            self.renewal = grpc_message(LEASE_STREAM, b"\x08" + lease)
        else:
            self.watch, self.renewal = (socket_frame(json.dumps(it).encode()) for it in (create, {"ID": number}))

    def on_response(self, stream: int) -> None:
        self.waiting.discard(stream)
        if not self.waiting:
            self.resumed.set()

    def new_links(self) -> list[Link]:
        if self.is_grpc:
            first = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + frame(SETTINGS, 0, 0)
            first += grpc_call(WATCH_STREAM, "/etcdserverpb.Watch/Watch") + self.watch
            first += grpc_call(LEASE_STREAM, "/etcdserverpb.Lease/LeaseKeepAlive") + self.renewal
            return [GrpcLink({0: first}, self.on_response)]
        calls = [("/v3/watch", WATCH_STREAM, self.watch), ("/v3/lease/keepalive", LEASE_STREAM, self.renewal)]
        return [SocketLink({0: UPGRADE.format(path).encode(), at: text}, self.on_response) for path, at, text in calls]

    async def connect(self, port: int) -> None:
        """Returns when the watch is created, and the lease is renewed."""
        self.close()
        self.waiting, self.resumed, self.links = {WATCH_STREAM, LEASE_STREAM}, asyncio.Event(), self.new_links()
        address = socket.inet_ntoa(struct.pack(">I", 0x7F010000 + self.number))
        for link in self.links:
            await asyncio.get_running_loop().create_connection(lambda it=link: it, HOST, port, local_addr=(address, 0))  # type: ignore[misc]
        await self.resumed.wait()

    def renew(self) -> None:
        if self.resumed.is_set():
            self.links[-1].send(self.renewal)

    def close(self) -> None:
        for link in self.links:
            if link.transport:
                link.transport.abort()


async def keep_alive(clients: list[Client]) -> None:
    """Renews each lease three times within its TTL, evenly spread."""
    began, sent = time.monotonic(), 0
    while True:
        await asyncio.sleep(0.01)
        while sent < (time.monotonic() - began) * 3 / TTL_SECONDS * len(clients):
            clients[sent % len(clients)].renew()
            sent += 1


async def connect_all(clients: list[Client], port: int) -> float:
    began, in_flight = time.monotonic(), asyncio.Semaphore(1_000)

    async def connect(client: Client) -> None:
        async with in_flight:
            await client.connect(port)

    await asyncio.wait_for(asyncio.gather(*map(connect, clients)), WAIT_SECONDS_MAX)
    return time.monotonic() - began


async def measure(members: list[Member], count: int, is_grpc: bool) -> dict[str, float]:
    statuses = [call_once(member.port, "maintenance/status") for member in members]
    first, second = (m for m, it in zip(members, statuses, strict=True) if it["leader"] != it["header"]["member_id"])
    with ProcessPoolExecutor(1) as prober, ThreadPoolExecutor(16) as threads:
        # Starts the process before the clients have descriptors that it would inherit.
        prober.submit(int).result()
        list(threads.map(grant, [second.port] * 16, [range(start, count + 1, 16) for start in range(1, 17)]))
        before, clients = anonymous_kib(first), [Client(number, is_grpc) for number in range(1, count + 1)]
        renewals = asyncio.create_task(keep_alive(clients))
        await connect_all(clients, first.port)
        p99 = await asyncio.wrap_future(prober.submit(get_p99_ms, first.port))
        kib, killed_at = (anonymous_kib(first) - before) / count, time.monotonic()
        first.kill()
        await connect_all(clients, second.port)
        resumed = time.monotonic() - killed_at
        await asyncio.sleep(TTL_SECONDS + 3 - resumed)
        leases = await asyncio.wrap_future(threads.submit(call_once, second.port, "lease/leases"))
    renewals.cancel()
    for client in clients:
        client.close()
    lost = count - len(leases.get("leases", []))
    return {"KiB for each client": kib, "p99 of a get, ms": p99, "all resumed, s": resumed, "lost leases": lost}


def run(command: list[str], count: int, is_grpc: bool) -> dict[str, float]:
    with tempfile.TemporaryDirectory() as directory, contextlib.ExitStack() as stack:
        members = [stack.enter_context(contextlib.closing(Member(command, f"{directory}/m{n}"))) for n in range(3)]
        form_cluster(members)
        for member in [member.start() for member in members]:
            member.wait_ready(member.is_ready)
        return asyncio.run(measure(members, count, is_grpc))


def main() -> None:
    parser = argparse.ArgumentParser("benches/run fleet", description=__doc__)
    parser.add_argument("revgate")
    parser.add_argument("etcd")
    parser.add_argument("--clients", type=int, default=20_000, help="fewer if the limit of open files is too low")
    options = parser.parse_args()
    _, descriptors = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (descriptors, descriptors))
    for protocol, connections in ("gRPC", 1), ("WebSocket", 2):
        count = min(options.clients, (descriptors - SPARE_DESCRIPTORS) // connections)
        ours, theirs = (run(it, count, connections == 1) for it in ([options.revgate, "serve"], [options.etcd]))
        for name, value in ours.items():
            print(f"{protocol}, {count} clients, {name}: revgate {value:.1f}, etcd {theirs[name]:.1f}", flush=True)
        assert not ours["lost leases"], "revgate has lost leases"


if __name__ == "__main__":
    main()
