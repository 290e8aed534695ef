"""One client of an application: its HTTP connection and its WebSockets. It cuts some of its own connections."""

import asyncio
import contextlib
import json
import math
import random
from time import monotonic
from typing import NamedTuple

import httptools
import websockets
from kit.launcher import HOST
from model import DONE, REFUSED, TTL, UNKNOWN

# The status of a request whose connection broke.
BROKEN = 0
RETRY_SECONDS = 0.1
REQUESTS_PER_CONNECTION = 200
SILENCE_SECONDS = 60


class Reply(NamedTuple):
    status: int
    body: bytes
    etag: int
    sent: float
    received: float

    @property
    def outcome(self) -> str:
        return DONE if self.status in (200, 201) else UNKNOWN if self.status in (BROKEN, 500, 504) else REFUSED

    def json(self):
        return json.loads(self.body)


class Connection(asyncio.Protocol):
    """HTTP/1.1, one request at a time. A complete client library would take more CPU time than the three members."""

    def connection_made(self, transport) -> None:
        self.transport, self.parser, self.response = transport, httptools.HttpResponseParser(self), None

    def send(self, request: str) -> asyncio.Future:
        self.body, self.etag, self.response = b"", 0, asyncio.get_running_loop().create_future()
        self.transport.write(request.encode())
        return self.response

    def data_received(self, data: bytes) -> None:
        self.parser.feed_data(data)

    def on_header(self, name: bytes, value: bytes) -> None:
        if name.lower() == b"etag":
            self.etag = int(value.strip(b'"'))

    def on_body(self, piece: bytes) -> None:
        self.body += piece

    def on_message_complete(self) -> None:
        self.respond(self.parser.get_status_code())

    def connection_lost(self, _) -> None:
        self.respond(BROKEN)

    def respond(self, status: int) -> None:
        if self.response and not self.response.done():
            self.response.set_result((status, self.body, self.etag))


class User:
    def __init__(self, campaign, application: str, number: int) -> None:
        self.campaign, self.application, self.number = campaign, application, number
        self.random = random.Random(f"{campaign.seed} {application} {number}")
        self.lifetimes, self.findings = campaign.lifetimes, campaign.findings
        self.connection: Connection | None = None

    def chance(self, one_in: int) -> bool:
        return self.random.random() * one_in < 1

    def rarely(self, event: str, one_in: int) -> bool:
        """Like `chance`, but the first call for an event is true, so that a short campaign has it too."""
        happens = not self.campaign.events[event] or self.chance(one_in)
        self.campaign.events[event] += happens
        return happens

    def port(self) -> int:
        return self.random.choice(self.campaign.cluster.members).port

    @contextlib.contextmanager
    def new_name(self, folder: str):
        """Yields a new name, whose key may live until a TTL after the end of the block."""
        name = f"{folder}/{next(self.campaign.serials)}"
        self.lifetimes.used[name] = math.inf
        yield name
        self.lifetimes.used[name] = monotonic()

    def disconnect(self) -> None:
        if self.connection:
            self.connection.transport.abort()
        self.connection = None

    async def request(self, method: str, path: str, body: str = "", header: str = "", refusals=()) -> Reply:
        """Sends a request once. `refusals` are the statuses that the application expects, besides those of faults."""
        if self.chance(REQUESTS_PER_CONNECTION):
            self.disconnect()
        loop = asyncio.get_running_loop()
        while not self.connection or self.connection.transport.is_closing():
            with contextlib.suppress(OSError):
                self.connection = (await loop.create_connection(Connection, HOST, self.port()))[1]
        sent, header = monotonic(), header and f"{header}\r\n"
        head = f"{method} {path} HTTP/1.1\r\nHost: {HOST}\r\n{header}Content-Length: {len(body)}\r\n\r\n"
        response = self.connection.send(head + body)
        if self.rarely(f"cut connection of {self.application}", self.campaign.size.requests_per_cut):
            await asyncio.wait([response], timeout=self.random.uniform(0, 0.01))
            self.disconnect()
        reply = Reply(*await response, sent, monotonic())
        self.campaign.count(self.application, reply.status)
        if reply.outcome != DONE and reply.status not in refusals:
            example = f"{method} {path} {body}: {reply.body!r}"
            self.findings.require(reply.status in (BROKEN, 503, 504), f"{self.application} got {reply.status}", example)
            if self.campaign.size.checks_speed:
                self.findings.require(b"too many requests" not in reply.body, f"{self.application} overloads", example)
            self.disconnect()
            await asyncio.sleep(RETRY_SECONDS)
        return reply

    async def transact(self, steps: list, conditions=()) -> Reply:
        body = json.dumps({"if": conditions, "do": steps})
        return await self.request("POST", "/kv", body, refusals=(412,) if conditions else ())


class Hold:
    """A WebSocket that holds a key or a lock. `name` is also its claim and its first message."""

    def __init__(self, user: User, path: str, name: str) -> None:
        self.user, self.name = user, name
        self.query = f"{path}?hold&ttl={TTL}&claim={claim_of(name)}"
        self.socket, self.key, self.revision, self.renewals = None, None, 0, 0

    async def open(self) -> bool:
        """Returns true once the key is held. Otherwise the socket is closed."""
        self.opened = monotonic()
        try:
            url = f"ws://{HOST}:{self.user.port()}{self.query}"
            self.socket = await websockets.connect(url, proxy=None, ping_interval=None, open_timeout=None)
        except websockets.InvalidStatus as error:
            self.user.findings.require(error.response.status_code == 503, "a handshake was refused", (url, error))
            return await asyncio.sleep(RETRY_SECONDS, False)
        # A killed member can end the connection at any step. Before the request is sent, that is `ConnectionClosed`.
        except OSError, websockets.InvalidMessage, websockets.ConnectionClosed:
            return await asyncio.sleep(RETRY_SECONDS, False)
        return await self.write(self.name)

    async def write(self, value: str) -> bool:
        before = self.revision
        # If the socket is closed, its last message has the reason.
        with contextlib.suppress(websockets.ConnectionClosed):
            await self.socket.send(value)
        while await self.receive():
            if self.revision > before:
                self.user.campaign.count(self.user.application, "held")
                return True
        return False

    async def receive(self) -> bool:
        """Handles one message. Returns false if the socket has ended."""
        user = self.user
        try:
            message = json.loads(await self.socket.recv())
        except websockets.ConnectionClosed:
            user.campaign.count(user.application, BROKEN)
            return False
        if message["type"] == "held":
            self.renewals += message["revision"] == self.revision
            self.key, self.revision = message["key"], message["revision"]
            # A message can be late, so only the number of renewals tells the earliest time of the last one.
            renewed = self.opened + max(self.renewals - 1, 0) * TTL / 3
            user.lifetimes.confirm(self.name, renewed, monotonic(), self.revision)
        elif message["type"] == "error":
            user.campaign.count(user.application, message["code"])
            user.findings.require(message["status"] in (409, 410, 503, 504), "a socket failed", (self.query, message))
            if message["code"] == "lost":
                user.lifetimes.missing(self.name, monotonic(), monotonic(), message)
            await self.socket.close()
            return await asyncio.sleep(RETRY_SECONDS, False)
        return True

    def cut(self) -> None:
        self.socket.transport.abort()

    def fall_silent(self) -> None:
        self.socket.transport.pause_reading()
        asyncio.get_running_loop().call_later(SILENCE_SECONDS, self.cut)


def claim_of(name: str) -> str:
    return name.replace("/", "-").ljust(32, "x")
