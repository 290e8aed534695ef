"""Sends concurrent gets as one transaction, because a request costs Python far more than a step."""

import asyncio
import copy
from typing import Any

from . import _keys as keys
from . import _wire as wire
from ._caller import Caller
from ._tasks import Tasks
from .errors import RevgateError, WrongPassword
from .records import Entry

# This number also limits the size of a response.
_KEYS_MAX = 32
# The result for a get that needs a request of its own.
_ALONE = object()

type _Batch = list[tuple[str, asyncio.Future[Any]]]


class Batches:
    """A batch has the gets that begin in one round of the event loop, so no get waits for others."""

    def __init__(self, caller: Caller, tasks: Tasks) -> None:
        self._caller, self._tasks, self._gets = caller, tasks, 0
        self._open: _Batch = []

    async def get(self, key: str) -> Entry | None:
        self._gets += 1
        try:
            # In a transaction, a name that ends with a slash is a folder.
            if self._gets > 1 and isinstance(key, str) and not key.endswith("/"):
                if (item := await self._join(key)) is not _ALONE:
                    return wire.entry(item) if item else None
            return await keys.get(self._caller, key)
        finally:
            self._gets -= 1

    def _join(self, key: str) -> asyncio.Future[Any]:
        loop = asyncio.get_running_loop()
        if not 0 < len(self._open) < _KEYS_MAX:
            self._open = []
            loop.call_soon(self._close, self._open)
        self._open.append((key, result := loop.create_future()))
        return result

    def _close(self, batch: _Batch) -> None:
        if batch is self._open:
            self._open = []
        if len(batch) == 1:
            _settle(batch, [_ALONE])
        else:
            self._tasks.start(self._send(batch))

    async def _send(self, batch: _Batch) -> None:
        results: list[Any] = [_ALONE] * len(batch)
        try:
            request = wire.transaction([{"get": key} for key, _ in batch], [])
            results = (await self._caller.read(request, "batch"))["results"]
        except RevgateError as error:
            # A status can be due to one of the keys, or to their number.
            if not error.status or isinstance(error, WrongPassword):
                results = [copy.copy(error) for _ in batch]
        finally:
            _settle(batch, results)


def _settle(batch: _Batch, results: list[Any]) -> None:
    for (_, future), result in zip(batch, results, strict=True):
        if future.cancelled():
            continue
        if isinstance(result, RevgateError):
            future.set_exception(result)
        else:
            future.set_result(result)
