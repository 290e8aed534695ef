"""Reads and writes of keys."""

import inspect
from collections.abc import Awaitable, Callable, Mapping
from typing import Any

from . import _wire as wire
from ._caller import Caller
from ._waits import Retries, is_stopped
from ._wire import Query, Request
from .errors import Refused, stopped, unless
from .records import Committed, Copied, Entry, Event, Listing, Steps, Value

Change = Callable[[bytes | None], Value | Awaitable[Value]]

# The largest page that the server allows.
_PAGE_KEYS_MAX = 10_000


async def get(caller: Caller, key: str, revision: int | None = None, stale: bool = False) -> Entry | None:
    try:
        url = wire.url("/kv", key=key, meta=True, revision=revision, stale=stale)
        return wire.entry(await caller.read(Request("GET", url)))
    except Refused as error:
        if error.code != "not_found":
            raise
        return None


async def listing(caller: Caller, query: Query, limit: int | None, token: str | None) -> Listing:
    _check_limit(limit)
    match query:
        # The server would respond to one key with its value, and not with a list.
        case {"prefix": [], "key": [key]}:
            query = {**query, "key": [key, key]}
    retries = Retries(caller.timeout)
    while True:
        try:
            return await _pages(caller, query, limit, token)
        except Refused as error:
            # A list can begin again only if the program has not chosen its revision.
            is_pinned = token is not None or query["revision"] is not None
            if error.code != "compacted" or is_pinned or not await retries.pause(caller.stops):
                raise


async def _pages(caller: Caller, query: Query, limit: int | None, token: str | None) -> Listing:
    entries: list[Entry] = []
    while True:
        count = _PAGE_KEYS_MAX if limit is None else min(limit - len(entries), _PAGE_KEYS_MAX)
        page = await _page(caller, query, count, token)
        entries += map(wire.entry, page["keys"])
        if not (token := wire.page_token(page)) or len(entries) == limit:
            found = Listing(entries, page["revision"])
            found.next = token
            return found


async def history(caller: Caller, key: str, limit: int | None) -> list[Event]:
    _check_limit(limit)
    events: list[Event] = []
    token = None
    # A compaction between two pages has removed the older versions.
    with unless("not_found", "compacted"):
        while len(events) != limit:
            page = await _page(caller, {"key": key, "history": True}, limit and limit - len(events), token)
            events += map(wire.event, page["history"])
            if not (token := wire.page_token(page)):
                break
    return events


async def _page(caller: Caller, query: Query, limit: int | None, token: str | None) -> Any:
    return await caller.read(Request("GET", wire.url("/kv", **query, limit=limit, **{"continue": token})))


def _check_limit(limit: int | None) -> None:
    if limit is not None and not (type(limit) is int and limit > 0):
        raise ValueError("limit must be a positive integer, or None for no limit")


async def transaction(caller: Caller, steps: Steps, conditions: Steps, idempotency_key: str | None = None) -> Committed:
    if isinstance(steps, Mapping) or isinstance(conditions, Mapping):
        raise TypeError("steps and conditions are lists of dictionaries")
    steps = [*steps]
    request = wire.transaction(steps, conditions)
    is_read = idempotency_key is None and all("get" in step for step in steps)
    reply = await (caller.read(request) if is_read else caller.commit(request, idempotency_key))
    return Committed(reply["revision"], [*map(wire.result, reply["results"])])


async def write(
    caller: Caller, verb: str, key: str, revision: int | None, idempotency_key: str | None = None, **fields: object
) -> Committed:
    """Applies one step, if the key is at `revision` or if that is None."""
    return await transaction(caller, *wire.single_step(verb, key, revision, **fields), idempotency_key)


async def copy(caller: Caller, step: Mapping[str, object], conditions: Steps, idempotency_key: str | None) -> Copied:
    """Applies the step `copy` or `move`."""
    revision, [counts] = await transaction(caller, [step], conditions, idempotency_key)
    return Copied(revision, counts["created"], counts["updated"], counts["deleted"])


async def update(caller: Caller, key: str, change: Change, ttl: float | None) -> Entry:
    retries = Retries(caller.timeout)
    while True:
        old = await get(caller, key)
        changed = change(old.value if old else None)
        value = wire.as_bytes(await changed if inspect.isawaitable(changed) else changed)
        lease = old.lease if old and ttl is None else None
        try:
            revision, results = await write(caller, "put", key, revision_of(old), value=value, ttl=ttl, lease=lease)
        except Refused as error:
            if error.code != "changed":
                raise
            if not await retries.pause(caller.stops):
                raise (stopped() if is_stopped(caller.stops) else error) from None
        else:
            created, version = (old.created, old.version + 1) if old else (revision, 1)
            return Entry(key, value, revision, created, version, results[0].get("lease", lease))


async def renew(caller: Caller, key: str, revision: int) -> bool:
    """Returns False if the key is not at this revision."""
    with unless("changed", "not_found"):
        await caller.read(Request("POST", wire.url("/kv", key=key, renew=True), None, {"If-Match": str(revision)}))
        return True
    return False


async def delete_version(caller: Caller, key: str, revision: int) -> bool:
    """Returns False if another version of the key exists."""
    try:
        await caller.call(Request("DELETE", wire.url("/kv", key=key), None, {"If-Match": str(revision)}))
    except Refused as error:
        if error.code != "changed":
            raise
        return not error.problem["revision"]
    return True


def revision_of(entry: Entry | None) -> int:
    return entry.revision if entry else 0
