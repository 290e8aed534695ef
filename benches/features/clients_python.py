"""Measures a client in Python, and prints microseconds as one line of JSON: clients_python.py SUBJECT URL

After the line `watching`, another process must write CHANGES values to WATCHED_KEY.
"""

import asyncio
import importlib
import json
import sys
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from typing import NamedTuple
from urllib.parse import urlsplit

import revgate

KEY, WATCHED_KEY, VALUE = "measured/key", "watched/key", b"x" * 100
CALLS, CONCURRENCY, CHANGES = 5000, 50, 5000


class Subject(NamedTuple):
    get: Callable[[], Awaitable[object]]
    put: Callable[[], Awaitable[object]]
    # Misses no later change of WATCHED_KEY.
    changes: AsyncIterator[object]


async def ours(url: str) -> Subject:
    client = revgate.AsyncClient(url)
    changes = client.watch([], keys=WATCHED_KEY, since=(await client.list(WATCHED_KEY)).revision)
    return Subject(lambda: client.get(KEY), lambda: client.put(KEY, VALUE), changes)


async def aetcd(url: str) -> Subject:
    client = importlib.import_module("aetcd").Client(urlsplit(url).hostname, urlsplit(url).port)
    changes = aiter(await client.watch(WATCHED_KEY.encode()))
    return Subject(lambda: client.get(KEY.encode()), lambda: client.put(KEY.encode(), VALUE), changes)


async def measure_asyncio(connect: Callable[[str], Awaitable[Subject]], url: str) -> dict[str, float]:
    async def repeat(call: Callable[[], Awaitable[object]], count: int) -> None:
        for _ in range(count):
            assert await call()

    async def time_of(call: Callable[[], Awaitable[object]], concurrency: int = 1) -> float:
        for _ in ("warm-up", "measurement"):
            began = time.perf_counter()
            await asyncio.gather(*(repeat(call, CALLS // concurrency) for _ in range(concurrency)))
        return (time.perf_counter() - began) / CALLS

    get, put, changes = await connect(url)
    figures = {"put": await time_of(put), "get": await time_of(get), "concurrent": await time_of(get, CONCURRENCY)}
    print("watching", flush=True)
    await anext(changes)
    began = time.process_time()
    await repeat(lambda: anext(changes), CHANGES - 1)
    return figures | {"watch": (time.process_time() - began) / (CHANGES - 1)}


def measure_blocking(url: str) -> dict[str, float]:
    def repeat(call: Callable[[], object], count: int) -> None:
        for _ in range(count):
            assert call()

    def time_of(call: Callable[[], object], concurrency: int = 1) -> float:
        with ThreadPoolExecutor(concurrency) as threads:
            for _ in ("warm-up", "measurement"):
                began = time.perf_counter()
                list(threads.map(repeat, [call] * concurrency, [CALLS // concurrency] * concurrency))
        return (time.perf_counter() - began) / CALLS

    client = revgate.Client(url)
    figures = {"put": time_of(lambda: client.put(KEY, VALUE)), "get": time_of(lambda: client.get(KEY))}
    figures["concurrent"] = time_of(lambda: client.get(KEY), CONCURRENCY)
    changes = client.watch([], keys=WATCHED_KEY)
    print("watching", flush=True)
    next(changes)
    began = time.process_time()
    repeat(lambda: next(changes), CHANGES - 1)
    return figures | {"watch": (time.process_time() - began) / (CHANGES - 1)}


def main() -> None:
    name, url = sys.argv[1:]
    if name == "blocking":
        figures = measure_blocking(url)
    else:
        figures = asyncio.run(measure_asyncio({"asyncio": ours, "aetcd": aetcd}[name], url))
    print(json.dumps({column: seconds * 1e6 for column, seconds in figures.items()}), flush=True)


if __name__ == "__main__":
    main()
