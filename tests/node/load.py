"""A writer and a watcher that use the service, and the checks of their results."""

import contextlib
import http.client
import itertools
import json
import socket
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

from kit.client import unb64
from release import LOGIN, REQUEST_ERRORS, SERVICE, host, keys, member_ids, put, try_put, until


def is_listening(number: int) -> bool:
    try:
        socket.create_connection((host(number), 2380), timeout=1).close()
    except OSError:
        return False
    return True


class Load:
    def __init__(self) -> None:
        self.acknowledged: dict[str, int] = {}
        self.watched: dict[int, str] = {}
        self.times: list[float] = []
        self.pauses: dict[str, float] = {}
        self.running_counts: list[int] = []
        self.stop = threading.Event()

    def write(self) -> None:
        while not self.stop.wait(0.05):
            if response := try_put(key := f"load/{time.monotonic_ns()}"):
                self.acknowledged[key] = int(response["header"]["revision"])
                self.times.append(time.monotonic())
            else:
                self.running_counts.append(sum(map(is_listening, range(5))))

    def watch(self) -> None:
        revision = 2
        while not self.stop.wait(0.1):
            create = {"create_request": {"key": "AA==", "range_end": "AA==", "start_revision": revision}}
            connection = http.client.HTTPConnection(SERVICE, 2379, timeout=3)
            with contextlib.closing(connection), contextlib.suppress(*REQUEST_ERRORS):
                headers = {"Authorization": LOGIN["token"]} if LOGIN else {}
                connection.request("POST", "/v3/watch", json.dumps(create), headers)
                for line in connection.getresponse():
                    for event in json.loads(line).get("result", {}).get("events", []):
                        assert int(event["kv"]["mod_revision"]) == revision, "the watch has a gap"
                        self.watched[revision] = unb64(event["kv"]["key"]).decode()
                        revision += 1

    @contextlib.contextmanager
    def step(self, name: str, quorum: int = 2) -> Iterator[None]:
        """Checks that a step loses no write and no event, and that no write fails for lack of running members."""
        self.times, self.running_counts = [time.monotonic()], []
        yield
        count, ended = len(member_ids()), time.monotonic()
        until(lambda: self.times[-1] > ended, "a write succeeds")
        self.pauses[name] = max(later - earlier for earlier, later in itertools.pairwise(self.times))
        assert min(self.running_counts, default=quorum) >= quorum, f"{name} has taken the quorum"
        written = dict(self.acknowledged)
        for number in range(count):
            assert not written.keys() - keys(number), f"member {number} has lost writes"
        until(lambda: max(written.values()) in self.watched, "the watch has caught up")
        assert all(self.watched[revision] == key for key, revision in written.items())


@contextlib.contextmanager
def under_load() -> Iterator[Load]:
    put("first")
    load = Load()
    with ThreadPoolExecutor() as threads:
        clients = [threads.submit(load.write), threads.submit(load.watch)]
        try:
            yield load
        finally:
            load.stop.set()
            for client in clients:
                client.result()
