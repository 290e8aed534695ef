"""Executes each line of the input with the Python client, for ../runtimes.py. Calls run on threads, and some fork."""

import dataclasses
import json
import re
import sys
import threading
import traceback
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor

import forks
import revgate

THREADS_MAX = 1000
# On a busy machine, the thread that reports the loss of a lock may not have run yet.
SCHEDULING_SECONDS = 0.5

# The clients, mirrors, held keys and locks, by the names that the requests have given them.
objects = {}
output = threading.Lock()


class Missing(Exception):
    pass


def replace(client, key, value):
    def change(old):
        if old is None:
            raise Missing
        return value

    return client.update(key, change)


# The calls that need code beside the client. All others go to the method of the same name.
CALLS = {
    "connect": lambda _, endpoints, **options: revgate.Client(endpoints, **options),
    "increase": lambda client, key, amount: client.update(key, lambda old: str(int(old or 0) + amount)),
    "replace": replace,
    "list": lambda client, folder: client.list(folder)._asdict(),
    "transaction": lambda target, *arguments: target.transaction(*arguments)._asdict(),
    "mirror": lambda client, folder: iter(client.mirror(folder)),
    "follow": lambda mirror, revision: next(each for each in mirror if not each.stale and each.revision >= revision),
    "fence": lambda lock: {"key": lock.key, "revision": lock.revision},
    "isLost": lambda lock: lock.lost.wait(SCHEDULING_SECONDS),
}


def plain(value):
    """Converts a result for JSON."""
    if isinstance(value, bytes):
        return value.decode()
    if isinstance(value, Mapping):
        return dict(value)
    return {field.name: getattr(value, field.name) for field in dataclasses.fields(value)}


def snake_case(name):
    return re.sub("[A-Z]", lambda capital: f"_{capital[0].lower()}", name)


def execute(target, call, args, options, keep, **_):
    options = {snake_case(name): value for name, value in options.items()}
    if call in CALLS:
        result = CALLS[call](objects.get(target), *args, **options)
    else:
        result = getattr(objects[target], call)(*args, **options)
    if keep:
        objects[keep] = result
    return {"outcome": "done", "result": keep or json.loads(json.dumps(result, default=plain))}


def answer(request):
    try:
        if forks.is_due():
            forks.join(forks.start(objects, lambda result: result))
        reply = execute(**request)
    except Missing:
        reply = {"outcome": "refused", "code": "missing"}
    except revgate.OutcomeUnknown as error:
        reply = {"outcome": "unknown", "code": error.code, "message": str(error)}
    except revgate.Refused as error:
        reply = {"outcome": "refused", "code": error.code, "message": str(error)}
    except Exception:
        reply = {"outcome": "crashed", "message": traceback.format_exc(-3)}
    if request["forget"]:
        del objects[request["target"]]
    with output:
        print(json.dumps(reply | {"id": request["id"]}), flush=True)


with ThreadPoolExecutor(THREADS_MAX) as threads:
    for line in sys.stdin:
        threads.submit(answer, json.loads(line))
