"""Three server processes with default flags, whose peer traffic passes a `DelayProxy`. Clients connect directly."""

import base64
import contextlib
import http.client
import json
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Self

from kit import launcher
from kit.launcher import Unavailable as Unavailable

from infrastructure.delay_proxy import HOST, DelayProxy

MEMBER_COUNT = 3
POLL_SECONDS = 0.025
STATUS_TIMEOUT_SECONDS = 1
# Longer than etcd's own limit of 7 s, so that the server decides when a request has failed.
REQUEST_TIMEOUT_SECONDS = 10
KEY = base64.b64encode(b"key").decode()
VALUE = base64.b64encode(bytes(256)).decode()


def wait_for[T](probe: Callable[[], T | None], seconds: float, failure: str) -> T:
    """Returns the first result of `probe` that is not None."""
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        with contextlib.suppress(Unavailable):
            if (result := probe()) is not None:
                return result
        time.sleep(POLL_SECONDS)
    raise Unavailable(f"{failure} within {seconds:g} s")


@dataclass(frozen=True)
class Status:
    term: int
    leader_id: int
    is_leader: bool


class Client:
    """One connection to the JSON gateway of a member, for one thread. It reconnects after a failure."""

    def __init__(self, port: int, timeout: float = REQUEST_TIMEOUT_SECONDS) -> None:
        self._connection = http.client.HTTPConnection(HOST, port, timeout=timeout)

    def close(self) -> None:
        self._connection.close()

    def put(self) -> None:
        self._call("kv/put", {"key": KEY, "value": VALUE})

    def get(self) -> None:
        self._call("kv/range", {"key": KEY})

    def status(self) -> Status:
        reply = self._call("maintenance/status", {})
        leader_id = int(reply.get("leader", 0))
        return Status(int(reply.get("raftTerm", 0)), leader_id, leader_id == int(reply["header"]["member_id"]))

    def _call(self, method: str, request: dict[str, str]) -> Any:
        try:
            self._connection.request("POST", f"/v3/{method}", json.dumps(request).encode())
            response = self._connection.getresponse()
            body = response.read()
        except (OSError, http.client.HTTPException) as error:
            self.close()
            raise Unavailable(f"{method} failed: {error}") from error
        if response.status != http.HTTPStatus.OK:
            raise Unavailable(f"{method} failed with status {response.status}")
        return json.loads(body)


class Member(launcher.Member):
    def __init__(
        self, command: list[str], directory: Path, round_trip_seconds: float, resources: contextlib.ExitStack
    ) -> None:
        super().__init__(command, directory)
        proxy = resources.enter_context(contextlib.closing(DelayProxy(self.peer_port, round_trip_seconds)))
        self.peer_url = f"http://{HOST}:{proxy.port}"
        self._status_client = Client(self.port, STATUS_TIMEOUT_SECONDS)
        # After an interrupt, a measuring thread must not restart a member that the main thread has closed.
        self._lifecycle = threading.Lock()
        self._is_closed = False
        resources.callback(self.close)

    def start(self) -> Self:
        with self._lifecycle:
            return self if self._is_closed else super().start()

    def exit_report(self) -> str | None:
        """Returns the exit code and the last log line, or None while the process runs."""
        if (code := self.exit_code()) is None:
            return None
        last_line = self.log_text().strip().rpartition("\n")[2]
        return f"{self.name} exited with {code}: {last_line}"

    def status(self) -> Status:
        return self._status_client.status()

    def put(self) -> None:
        """Writes on a connection of its own, so that calls can overlap."""
        with contextlib.closing(Client(self.port)) as client:
            client.put()

    def close(self) -> None:
        with self._lifecycle:
            self._is_closed = True
            super().close()


class Cluster:
    """Starts the members. They end when `resources` is closed."""

    def __init__(
        self, command: list[str], round_trip_seconds: float, directory: Path, resources: contextlib.ExitStack
    ) -> None:
        directories = [directory / f"m{number + 1}" for number in range(MEMBER_COUNT)]
        self.members = [Member(command, data_dir, round_trip_seconds, resources) for data_dir in directories]
        launcher.form_cluster(self.members)
        for member in self.members:
            member.start()

    def without(self, excluded: Member) -> list[Member]:
        return [member for member in self.members if member is not excluded]

    def term(self) -> int:
        return max(member.status().term for member in self.members)

    def settle(self, seconds: float) -> Member:
        """Waits until each member has served a put and all name the same leader. Returns the leader."""

        def serving_leader() -> Member | None:
            if self.agreed_leader() is None:
                return None
            for member in self.members:
                member.put()
            return self.agreed_leader()

        try:
            return wait_for(serving_leader, seconds, "no leader that serves all members")
        except Unavailable as error:
            exits = [report for member in self.members if (report := member.exit_report())]
            raise Unavailable("; ".join([str(error), *exits])) from None

    def agreed_leader(self) -> Member | None:
        statuses = {member: member.status() for member in self.members}
        if len({(status.term, status.leader_id) for status in statuses.values()}) > 1:
            return None
        return next((member for member, status in statuses.items() if status.is_leader), None)
