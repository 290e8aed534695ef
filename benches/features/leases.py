"""Compares counters and puts with a TTL to plain puts, and measures held keys.

Needs `wrk`. Each measurement has a new member.
"""

import argparse
import contextlib
import resource
import selectors
import socket
import statistics
import subprocess
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

from kit.launcher import HOST, Member

CLIENTS, SECONDS, KEYS = 200, 3, 10_000
HELD_KEYS, HELD_TTL_SECONDS = 10_000, 10
# Lua expressions for the requests. Each key of a put is written again and again.
LOADS = {
    "put": 'wrk.format("PUT", "/kv/status/" .. n, nil, "up")',
    "put with a TTL": 'wrk.format("PUT", "/kv/status/" .. n .. "?ttl=1h", nil, "up")',
    "one counter": 'wrk.format("POST", "/kv/visits?add=1", nil, "")',
}
SCRIPT = """
local requests, last = {}, 0
function init() for n = 1, %d do requests[n] = %s end end
function request() last = last %% #requests + 1; return requests[last] end
function done(all) print("result", all.requests, all.duration, all.errors.status + all.errors.timeout) end
"""
HANDSHAKE = (
    "GET /kv/online/{}?hold&ttl={} HTTP/1.1\r\nHost: x\r\nConnection: upgrade\r\nUpgrade: websocket\r\n"
    "Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n"
)
# Frames without a payload. Those of a client have a mask.
PING, PONG, MESSAGE = b"\x89\x00", b"\x8a\x80\0\0\0\0", b"\x81\x80\0\0\0\0"


@contextlib.contextmanager
def new_member(revgate: str) -> Iterator[tuple[Member, Path]]:
    with (
        tempfile.TemporaryDirectory() as work,
        contextlib.closing(Member([revgate, "serve"], f"{work}/data")) as member,
    ):
        member.start().wait_ready(member.is_ready)
        yield member, Path(work)


def measure(revgate: str, load: str) -> tuple[float, float]:
    """Returns the requests per second, and the member's CPU time for one, in microseconds."""
    with new_member(revgate) as (member, work):
        script = work / "load.lua"
        script.write_text(SCRIPT % (KEYS, load))
        before = member.cpu_seconds()
        command = ["wrk", "-t1", f"-c{CLIENTS}", f"-d{SECONDS}s", "-s", str(script), member.url]
        requests, micros, failed = map(float, subprocess.check_output(command, text=True).split("result")[1].split())
        assert not failed, f"{failed} requests have failed"
        return requests / micros * 1e6, (member.cpu_seconds() - before) / requests * 1e6


def spread(values: list[float]) -> str:
    return f"{statistics.median(values):.2f} ({min(values):.2f} to {max(values):.2f})"


def compare(revgate: str, count: int) -> None:
    names = list(LOADS)
    rounds = [{name: measure(revgate, LOADS[name]) for name in names[:: -1 if n % 2 else 1]} for n in range(count)]
    for name in names:
        rate, cpu = (statistics.median(each[name][figure] for each in rounds) for figure in (0, 1))
        rates, cpus = ([each[name][figure] / each["put"][figure] for each in rounds] for figure in (0, 1))
        print(f"{name}: {rate:.0f}/s, {cpu:.0f} us; relative to a put: rate {spread(rates)}, CPU {spread(cpus)}")


def anonymous_kib(member: Member) -> int:
    assert member.child
    return int(Path(f"/proc/{member.child.pid}/status").read_text().split("RssAnon:")[1].split()[0])


def answer_pings(sockets: selectors.BaseSelector, seconds: float) -> None:
    for ready, _ in sockets.select(seconds):
        received = ready.data.recv(4096)
        assert received and b"error" not in received, f"a key is lost: {received!r}"
        if PING in received:
            ready.data.sendall(PONG)


def hold_keys(revgate: str) -> None:
    files_max = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    with new_member(revgate) as (member, _), contextlib.ExitStack() as stack:
        sockets, idle_kib = stack.enter_context(selectors.DefaultSelector()), anonymous_kib(member)
        for n in range(HELD_KEYS):
            client = stack.enter_context(socket.create_connection((HOST, member.port), 10))
            client.sendall(HANDSHAKE.format(n, HELD_TTL_SECONDS).encode())
            assert b" 101 " in client.recv(4096)
            client.sendall(MESSAGE)
            sockets.register(client, selectors.EVENT_READ, client)
            answer_pings(sockets, 0)
        before, began = member.cpu_seconds(), time.monotonic()
        while time.monotonic() - began < 2 * HELD_TTL_SECONDS:
            answer_pings(sockets, 0.1)
        cores = (member.cpu_seconds() - before) / (time.monotonic() - began)
        kib = anonymous_kib(member) - idle_kib
        print(f"{HELD_KEYS} held keys: {kib / 1024:.0f} MiB, {kib / HELD_KEYS:.1f} KiB each, {cores:.2f} of a core")


def main() -> None:
    parser = argparse.ArgumentParser("benches/run leases", description=__doc__)
    parser.add_argument("revgate")
    parser.add_argument("rounds", type=int, nargs="?", default=7)
    options = parser.parse_args()
    compare(options.revgate, options.rounds)
    hold_keys(options.revgate)


if __name__ == "__main__":
    main()
