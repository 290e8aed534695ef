"""An HTTP proxy in front of each member, which disturbs a fifth of the writes.

It passes other requests, such as preflights, unchanged. It handles only bodies with a `Content-Length`.
"""

import asyncio
import contextlib
import functools
import random
import re
from collections import Counter, defaultdict
from collections.abc import Callable, Coroutine, Iterator, Sequence
from typing import Any

from kit.launcher import HOST

WRITES_PER_DECK = 50
BACKLOG = 1024
# Some delays outlast the attempt of a client, so that the request arrives after its repetition.
DELAYS_SECONDS = (0.01, 0.02, 0.05, 0.05, 0.1, 0.1, 0.2, 0.5, 1, 4)
SUCCESS = b"HTTP/1.1 200"
CONNECTION_ERRORS = (OSError, asyncio.IncompleteReadError)
FAULTS = (
    "cut before",
    "cut after",
    "cut within the response",
    "cut, and forwarded late",
    "504 before",
    "504 after",
    "504, and forwarded late",
    "delayed",
    "repeated at once",
    "repeated late",
)

Connection = tuple[asyncio.StreamReader, asyncio.StreamWriter]


def failure(status: int) -> bytes:
    return b"HTTP/1.1 %d Proxy\r\nAccess-Control-Allow-Origin: *\r\nContent-Length: 0\r\n\r\n" % status


async def read_message(reader: asyncio.StreamReader) -> bytes:
    head = await reader.readuntil(b"\r\n\r\n")
    assert b"\r\ntransfer-encoding:" not in head.lower(), head
    length = re.search(rb"(?i)\r\ncontent-length: *(\d+)", head)
    return head + await reader.readexactly(int(length[1]) if length else 0)


def without_key(request: bytes) -> bytes:
    return re.sub(rb"(?i)idempotency-key:.*\r\n|[?&]idempotency_ttl=\w+", b"", request)


class FaultyProxy:
    """`urls` has one URL for each member, and `balanced_url` picks a member for each request."""

    def __init__(self, ports: Sequence[int], seed: int, passes_keys: bool, on_success: Callable[[], None]) -> None:
        self.counts: Counter[str] = Counter()
        self._ports, self._random, self._passes_keys = ports, random.Random(seed), passes_keys
        self._on_success, self._faults = on_success, self._deal()
        self._idle: dict[int, list[Connection]] = defaultdict(list)
        self._tasks: set[asyncio.Task[Any]] = set()
        self._errors: list[BaseException] = []

    async def __aenter__(self) -> FaultyProxy:
        self._servers = [
            await asyncio.start_server(functools.partial(self._accept, ports), HOST, 0, backlog=BACKLOG)
            for ports in [*([port] for port in self._ports), self._ports]
        ]
        *self.urls, self.balanced_url = (f"http://{HOST}:{each.sockets[0].getsockname()[1]}" for each in self._servers)
        return self

    async def __aexit__(self, kind: object, *_: object) -> None:
        """Delivers the late requests, which must not change the total."""
        for server in self._servers:
            server.close()
            server.close_clients()
        while self._tasks and not kind:
            await asyncio.wait(self._tasks)
        for connections in self._idle.values():
            for _, writer in connections:
                writer.close()
        if self._errors:
            raise self._errors[0]

    def _deal(self) -> Iterator[str]:
        """Yields shuffled decks, so that even a short run has every fault."""
        deck = [*FAULTS, *["undisturbed"] * (WRITES_PER_DECK - len(FAULTS))]
        while True:
            self._random.shuffle(deck)
            yield from deck

    def _spawn(self, work: Coroutine[Any, Any, object]) -> None:
        def finish(task: asyncio.Task[Any]) -> None:
            self._tasks.remove(task)
            if not task.cancelled() and (error := task.exception()):
                self._errors.append(error)

        self._tasks.add(task := asyncio.create_task(work))
        task.add_done_callback(finish)

    def _accept(self, ports: Sequence[int], reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._spawn(self._serve(ports, reader, writer))

    async def _serve(self, ports: Sequence[int], reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.suppress(*CONNECTION_ERRORS), contextlib.closing(writer):
            while True:
                request, port = await read_message(reader), self._random.choice(ports)
                if request.startswith((b"GET ", b"HEAD ", b"OPTIONS ")):
                    self.counts[request.partition(b" ")[0].decode()] += 1
                    writer.write(await self._forward(port, request))
                    continue
                self.counts[fault := next(self._faults)] += 1
                response = await self._disturb(fault, port, request if self._passes_keys else without_key(request))
                writer.write(response)
                if fault.startswith("cut"):
                    return
                if response.startswith(SUCCESS):
                    self._on_success()

    async def _disturb(self, fault: str, port: int, request: bytes) -> bytes:
        """Returns the bytes for the client."""
        no_result = b"" if fault.startswith("cut") else failure(504)
        match fault:
            case "cut before" | "504 before":
                return no_result
            case "cut after" | "504 after":
                await self._forward(port, request)
                return no_result
            case "cut, and forwarded late" | "504, and forwarded late":
                self._spawn(self._forward_late(port, request))
                return no_result
            case "cut within the response":
                response = await self._forward(port, request)
                return response[: -self._random.randint(1, 20)]
            case "delayed":
                return await self._forward_late(port, request)
            case "repeated at once" | "repeated late":
                forward_copy = self._forward_late if fault == "repeated late" else self._forward
                self._spawn(forward_copy(self._random.choice(self._ports), request))
                response = await self._forward(port, request)
                # Status 503 means that nothing was written, which does not hold for the copy.
                return no_result if response.startswith(b"HTTP/1.1 503") else response
        return await self._forward(port, request)

    async def _forward_late(self, port: int, request: bytes) -> bytes:
        await asyncio.sleep(self._random.choice(DELAYS_SECONDS))
        return await self._forward(port, request)

    async def _forward(self, port: int, request: bytes) -> bytes:
        writer = None
        try:
            reader, writer = await self._connect(port)
            writer.write(request)
            response = await read_message(reader)
        except CONNECTION_ERRORS:
            if writer:
                writer.close()
            self.counts["member unreachable"] += 1
            return failure(502)
        self._idle[port].append((reader, writer))
        self.counts[f"status {response[9:12].decode()}"] += 1
        self.counts["replayed"] += b"\r\nidempotent-replayed: true" in response.lower()
        return response

    async def _connect(self, port: int) -> Connection:
        while self._idle[port]:
            reader, writer = self._idle[port].pop()
            if not (reader.at_eof() or writer.is_closing()):
                return reader, writer
            writer.close()
        return await asyncio.open_connection(HOST, port)
