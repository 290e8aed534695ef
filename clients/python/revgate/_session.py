"""The state that a client has on one event loop."""

import asyncio
from dataclasses import replace

from ._batches import Batches
from ._caller import Caller, Cluster
from ._credentials import Tokens
from ._queues import RequestQueue, UpdateQueues
from ._tasks import Tasks
from ._transport import Transport
from ._waits import Stop


class Session:
    def __init__(self, cluster: Cluster) -> None:
        self.loop, self.updates = asyncio.get_running_loop(), UpdateQueues()
        # `close` waits for `tasks`, and lets `renewals` go on.
        self.tasks, self.renewals = Tasks(), Tasks()
        self._closing, self._renewal_queue = Stop(), RequestQueue()
        transport = Transport(cluster.endpoints.tls)
        tokens = Tokens(cluster.credentials, transport)
        self.caller = Caller(cluster, transport, tokens, cluster.timeout, RequestQueue(), (self._closing,))
        self.batches = Batches(self.caller, self.tasks)

    def for_waiting(self, *stops: Stop) -> Caller:
        return replace(self.caller, queue=None, stops=(self._closing, *stops))

    def for_upkeep(self, seconds: float) -> Caller:
        """Returns a caller for renewals and releases, which neither wait for other calls nor end at `close`."""
        return replace(self.caller, timeout=min(seconds, self.caller.timeout), queue=self._renewal_queue, stops=())

    async def close(self) -> None:
        self._closing.set()
        self._closing = Stop()
        self.caller = replace(self.caller, stops=(self._closing,))
        self.batches = Batches(self.caller, self.tasks)
        await self.tasks.join()
        await self.caller.transport.close()


class Sessions:
    """Gives each event loop a new session. A forked child has another loop, so it shares no connection."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self._latest: Session | None = None

    def current(self) -> Session:
        session = self._latest
        if not session or session.loop is not asyncio.get_running_loop():
            session = self._latest = Session(self.cluster)
        return session
