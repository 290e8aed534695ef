"""Starts, fills and observes the members of `benches/run large_store`."""

import base64
import contextlib
import functools
import json
import math
import random
import re
import shutil
import sys
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from http import HTTPStatus
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

from features.backup import CORPUS_BYTES
from features.follow import MARKER, STORE_VALUE_BYTES, store_key
from features.usage import PUTS_PER_TXN, call
from kit.launcher import HOST, Member, Unavailable, form_cluster

NO_QUOTA = "--quota-backend-bytes=-1"
TASK_SECONDS_MAX = 3600
RETRY_SECONDS, RETRY_SECONDS_MAX = 0.1, 300
OVERLOADED = (HTTPStatus.TOO_MANY_REQUESTS, HTTPStatus.SERVICE_UNAVAILABLE, HTTPStatus.GATEWAY_TIMEOUT)
PUT = b'{"request_put":{"key":"%s","value":"%s"}}'
# Size of the data file relative to its values, including history and free pages.
FILE_FACTOR = 1.15
# The allowance of docs/server.md#disk.
LOG_BYTES = 2 << 30


@contextlib.contextmanager
def cluster(command: list[str], size: int, work: Path) -> Iterator[list[Member]]:
    with contextlib.ExitStack() as stack:
        members = [stack.enter_context(contextlib.closing(Member(command, work / f"m{n}"))) for n in range(size)]
        form_cluster(members)
        for member in members:
            member.start()
        yield [member.wait_ready(member.is_ready) for member in members]
    for member in members:
        shutil.rmtree(member.data_dir)


def start(member: Member) -> None:
    member.start().wait_ready(member.is_ready, TASK_SECONDS_MAX)


def status(member: Member) -> Any:
    return json.loads(call(member, "POST", "/v3/maintenance/status"))


def data_file(member: Member) -> Path:
    return member.data_dir / "member/snap/db"


def memory_mib(member: Member, kind: str) -> float:
    """Returns a size from /proc/PID/status, or 0 while the member is down."""
    with contextlib.suppress(FileNotFoundError, ProcessLookupError):
        if child := member.child:
            return sum(map(int, re.findall(rf"{kind}:\s+(\d+)", Path(f"/proc/{child.pid}/status").read_text()))) / 1024
    return 0


def p99(values: list[float]) -> float:
    return sorted(values)[math.ceil(len(values) * 0.99) - 1]


@contextlib.contextmanager
def repeating(action: Callable[[], object], pause_seconds: float) -> Iterator[None]:
    """Repeats an action on another thread until the block ends. Raises its exception at the end."""
    done = threading.Event()

    def repeat() -> None:
        action()
        while not done.wait(pause_seconds):
            action()

    with ThreadPoolExecutor() as pool:
        future = pool.submit(repeat)
        try:
            yield
        finally:
            done.set()
        future.result()


def require_space(work: Path, gigabytes: float, members: int, copies: int) -> None:
    free, logs = shutil.disk_usage(work).free / 1e9, members * LOG_BYTES / 1e9
    if (needed := gigabytes * FILE_FACTOR * copies + logs) > free:
        fitting = math.floor((free - logs) / FILE_FACTOR / copies * 10) / 10
        advice = f"Use --gigabytes={fitting:g}, or set" if fitting > 0 else "Set"
        sys.exit(
            f"{gigabytes:g} GB of values need {needed:.1f} GB of disk space, but {work.parent} has {free:.1f} GB free. "
            f"{advice} TMPDIR to a larger disk."
        )


@functools.cache
def encoded_values() -> list[bytes]:
    """Returns random values in Base64. They repeat only beyond the window of the backup's compression."""
    rng, count = random.Random(0), CORPUS_BYTES // STORE_VALUE_BYTES
    return [base64.b64encode(MARKER + rng.randbytes(STORE_VALUE_BYTES - len(MARKER))) for _ in range(count)]


def post(member: Member, path: str, body: bytes) -> tuple[int, bytes]:
    with contextlib.closing(HTTPConnection(HOST, member.port, timeout=TASK_SECONDS_MAX)) as connection:
        connection.request("POST", path, body)
        response = connection.getresponse()
        return response.status, response.read()


def fill(member: Member, numbers: Sequence[int], writers: int) -> int:
    """Writes the keys with these numbers, and returns the number of retries. Only a single writer keeps their order."""
    values = encoded_values()

    def write(first: int) -> int:
        batch = enumerate(numbers[first : first + PUTS_PER_TXN], first)
        puts = (PUT % (base64.b64encode(store_key(number)), values[index % len(values)]) for index, number in batch)
        body, retries, deadline = b'{"success":[%s]}' % b",".join(puts), 0, time.monotonic() + RETRY_SECONDS_MAX
        while True:
            code, text = post(member, "/v3/kv/txn", body)
            if code == HTTPStatus.OK:
                return retries
            if code not in OVERLOADED or time.monotonic() > deadline:
                raise Unavailable(f"a transaction failed with status {code}: {text!r}")
            retries += 1
            time.sleep(RETRY_SECONDS)

    with ThreadPoolExecutor(writers) as pool:
        return sum(pool.map(write, range(0, len(numbers), PUTS_PER_TXN)))
