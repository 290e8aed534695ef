"""Executes each line of the input with `AsyncClient`, for ../runtimes.py. Cancels some calls, and forks before some."""

import asyncio
import contextlib
import dataclasses
import json
import random
import re
import sys
import threading
import traceback
from collections.abc import Mapping

import forks
import revgate

# On a busy machine, the thread that reports the loss of a lock may not have run yet.
SCHEDULING_SECONDS = 0.5
CANCELLED_CALLS = {"get", "put", "delete", "add", "increase", "replace", "list", "transaction", "hold", "set", "lock"}
CANCELLED_SHARE = 0.15
SECONDS_UNTIL_CANCELLATION = 0.01

# The clients, mirrors, held keys and locks, by the names that the requests have given them.
objects = {}


class Missing(Exception):
    pass


async def connect(_, endpoints, **options):
    return revgate.AsyncClient(endpoints, **options)


async def replace(client, key, value):
    def change(old):
        if old is None:
            raise Missing
        return value

    return await client.update(key, change)


async def mirror(client, folder):
    return client.mirror(folder)


async def follow(states, revision):
    async for state in states:
        if not state.stale and state.revision >= revision:
            return state


async def fence(lock):
    return {"key": lock.key, "revision": lock.revision}


async def is_lost(lock):
    with contextlib.suppress(TimeoutError):
        await asyncio.wait_for(lock.lost.wait(), SCHEDULING_SECONDS)
    return lock.lost.is_set()


# The calls that need code beside the client. All others go to the method of the same name.
CALLS = {
    "connect": connect,
    "increase": lambda client, key, amount: client.update(key, lambda old: str(int(old or 0) + amount)),
    "replace": replace,
    "mirror": mirror,
    "follow": follow,
    "close": lambda states: states.aclose(),
    "fence": fence,
    "isLost": is_lost,
}


def plain(value):
    """Converts a result for JSON."""
    if isinstance(value, bytes):
        return value.decode()
    if isinstance(value, Mapping):
        return dict(value)
    return {field.name: getattr(value, field.name) for field in dataclasses.fields(value)}


async def execute(target, call, args, options, keep, **_):
    options = {re.sub("[A-Z]", lambda capital: f"_{capital[0].lower()}", name): each for name, each in options.items()}
    if call in CALLS:
        result = await CALLS[call](objects.get(target), *args, **options)
    else:
        result = await getattr(objects[target], call)(*args, **options)
    if keep:
        objects[keep] = result
    result = result._asdict() if isinstance(result, tuple) else result
    return {"outcome": "done", "result": keep or json.loads(json.dumps(result, default=plain))}


async def answer(request):
    if forks.is_due():
        await asyncio.to_thread(forks.join, forks.start(objects, asyncio.run))
    task = asyncio.create_task(execute(**request))
    if request["call"] in CANCELLED_CALLS and random.random() < CANCELLED_SHARE:
        asyncio.get_running_loop().call_later(random.expovariate(1 / SECONDS_UNTIL_CANCELLATION), task.cancel)
    try:
        reply = await task
    except asyncio.CancelledError:
        reply = {"outcome": "unknown", "code": "cancelled"}
    except Missing:
        reply = {"outcome": "refused", "code": "missing"}
    except revgate.RevgateError as error:
        outcome = "refused" if isinstance(error, revgate.Refused) else "unknown"
        reply = {"outcome": outcome, "code": error.code, "message": str(error)}
    except Exception:
        reply = {"outcome": "crashed", "message": traceback.format_exc(-3)}
    if request["forget"]:
        del objects[request["target"]]
    print(json.dumps(reply | {"id": request["id"]}), flush=True)


async def serve():
    async with asyncio.TaskGroup() as tasks:
        while line := await asyncio.to_thread(sys.stdin.readline):
            tasks.create_task(answer(json.loads(line)))


asyncio.run(serve())
assert threading.active_count() == 1, threading.enumerate()
