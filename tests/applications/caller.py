"""One caller of an installed client, and the faults of its network."""

import asyncio
import contextlib
import random
import socket
from time import monotonic
from typing import Any, NamedTuple

from kit.launcher import HOST, POLL_SECONDS
from kit.relay import Relay
from model import DONE, REFUSED, Write
from user import RETRY_SECONDS, User

# These calls do not count as operations.
LOCAL_CALLS = ("mirror", "close", "fence", "isLost")


class Result(NamedTuple):
    sent: float
    received: float
    outcome: str
    result: Any = None
    code: str | None = None
    message: str = ""


class Caller(User):
    """Callers with an even number have their own client, and a relay to each member. The others share a client."""

    def __init__(self, campaign, application: str, runtime: str, number: int) -> None:
        super().__init__(campaign, f"{application} in {runtime}", number)
        self.runtime, self.bridge = runtime, campaign.bridges[runtime]
        self.client, self.mirror = None, None
        members = random.Random(self.random.random()).sample(campaign.cluster.members, len(campaign.cluster.members))
        self.relays = [Relay(member.port) for member in members if number % 2 == 0]
        self.is_isolated = False

    def tries(self, event: str, one_in: int) -> bool:
        """Like `chance`, but true until `achieve` was called for the event, so that a short campaign has it too."""
        return not self.campaign.events[f"{event} in {self.runtime}"] or self.chance(one_in)

    def achieve(self, event: str, has_happened: bool = True) -> None:
        self.campaign.events[f"{event} in {self.runtime}"] += has_happened

    async def call(self, call: str, *args: object, on: str | None = None, **options: object) -> Result:
        """Calls a method of the client, or of the object `on`. Sometimes the response of the member is lost."""
        sent = monotonic()
        reply = asyncio.ensure_future(self.bridge.send(on or self.client, call, *args, **options))
        if self.relays and not self.is_isolated and self.chance(self.campaign.size.requests_per_cut):
            await self.lose_response(reply)
        fields = await reply
        result = Result(sent, monotonic(), **fields)
        self.findings.require(result.outcome != "crashed", f"{call} crashed in {self.runtime}", result.message)
        if call not in LOCAL_CALLS:
            self.campaign.count(
                self.application, f"refused: {result.code}" if result.outcome == REFUSED else result.outcome
            )
        if result.outcome != DONE and result.code != "changed":
            await asyncio.sleep(RETRY_SECONDS)
        return result

    async def write(self, call: str, key: str, on: str | None = None, **options: object) -> Result:
        """Calls `put` or `replace` with a new value, so that the history tells how often the call took effect."""
        value = f"{self.runtime} {call} {next(self.campaign.serials)}"
        result = await self.call(call, key, value, on=on, **options)
        if call == "replace" and result.outcome == DONE:
            result = result._replace(result=result.result["revision"])
        self.campaign.writes[value] = Write(result.outcome, result.result)
        return result

    async def lose_response(self, reply: asyncio.Future) -> None:
        """Cuts all connections after a member has begun to answer."""
        # A call can send several requests before its write.
        responses = iter([False] * self.random.randrange(4))
        for relay in self.relays:
            relay.hold_responses(lambda _: next(responses, True))
        while not reply.done() and not any(relay.is_holding for relay in self.relays):
            await asyncio.wait([reply], timeout=POLL_SECONDS)
        for relay in self.relays:
            if relay.is_holding:
                relay.cut()
                self.achieve("lost response")
            relay.mend()

    @contextlib.contextmanager
    def isolated(self):
        """Lets all requests hang, as a broken network does."""
        ports = [relay.target_port for relay in self.relays]
        with socket.create_server((HOST, 0), backlog=socket.SOMAXCONN) as silent:
            self.is_isolated = True
            self.redirect([silent.getsockname()[1]] * len(ports))
            yield
            self.redirect(ports)
            self.is_isolated = False

    def redirect(self, ports: list[int]) -> None:
        for relay, port in zip(self.relays, ports, strict=True):
            relay.target_port = port
            relay.cut()
            relay.mend()
