"""Three server processes with default flags, whose peer traffic passes a `DelayProxy`. Clients connect directly."""

import base64
import contextlib
import http.client
import json
import os
import socket
import subprocess
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any, TypeVar

from delay_proxy import HOST, DelayProxy

MEMBER_COUNT = 3
POLL_SECONDS = 0.025
STATUS_TIMEOUT_SECONDS = 1
# Longer than etcd's own limit of 7 s, so that the server decides when a request has failed.
REQUEST_TIMEOUT_SECONDS = 10
KEY = base64.b64encode(b"key").decode()
VALUE = base64.b64encode(bytes(256)).decode()

T = TypeVar("T")


class Unavailable(Exception):
    """A request failed, or a condition did not hold in time."""


def wait_for(probe: Callable[[], T | None], seconds: float, failure: str) -> T:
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


def reserve_port(resources: contextlib.ExitStack) -> int:
    """Returns a port that a member can listen on, and that no other socket receives while the member is down."""
    placeholder = resources.enter_context(socket.socket())
    placeholder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    placeholder.bind((HOST, 0))
    return int(placeholder.getsockname()[1])


class Member:
    def __init__(self, directory: Path, round_trip_seconds: float, resources: contextlib.ExitStack) -> None:
        self.name = directory.name
        self.client_port = reserve_port(resources)
        peer_port = reserve_port(resources)
        proxy = resources.enter_context(contextlib.closing(DelayProxy(peer_port, round_trip_seconds)))
        self.peer_url = f"http://{HOST}:{proxy.port}"
        self._flags = [
            f"--name={self.name}",
            f"--data-dir={directory}",
            f"--listen-client-urls=http://{HOST}:{self.client_port}",
            f"--advertise-client-urls=http://{HOST}:{self.client_port}",
            f"--listen-peer-urls=http://{HOST}:{peer_port}",
            f"--initial-advertise-peer-urls={self.peer_url}",
        ]
        self._log = directory.with_suffix(".log")
        self._process: subprocess.Popen[bytes] | None = None
        self._status_client = Client(self.client_port, STATUS_TIMEOUT_SECONDS)
        # After an interrupt, a measuring thread must not restart a member that the main thread has closed.
        self._lifecycle = threading.Lock()
        self._is_closed = False
        resources.callback(self._close)

    def start(self, command: list[str]) -> None:
        # Both programs also read their flags from the environment.
        environment = {name: value for name, value in os.environ.items() if not name.startswith(("ETCD_", "REVGATE_"))}
        with self._lifecycle, self._log.open("ab") as log:
            if not self._is_closed:
                self._process = subprocess.Popen([*command, *self._flags], stdout=log, stderr=log, env=environment)

    def kill(self) -> None:
        if self._process:
            self._process.kill()
            self._process.wait()

    def exit_report(self) -> str | None:
        """Returns the exit code and the last log line, or None while the process runs."""
        if self._process is None or self._process.poll() is None:
            return None
        last_line = self._log.read_text(errors="replace").strip().rpartition("\n")[2]
        return f"{self.name} exited with {self._process.returncode}: {last_line}"

    def status(self) -> Status:
        return self._status_client.status()

    def put(self) -> None:
        """Writes on a connection of its own, so that calls can overlap."""
        with contextlib.closing(Client(self.client_port)) as client:
            client.put()

    def _close(self) -> None:
        with self._lifecycle:
            self._is_closed = True
            self.kill()


class Cluster:
    """Starts the members. They end when `resources` is closed."""

    def __init__(
        self, command: list[str], round_trip_seconds: float, directory: Path, resources: contextlib.ExitStack
    ) -> None:
        self.members = [Member(directory / f"m{n + 1}", round_trip_seconds, resources) for n in range(MEMBER_COUNT)]
        peers = ",".join(f"{member.name}={member.peer_url}" for member in self.members)
        self._command = [*command, f"--initial-cluster={peers}"]
        for member in self.members:
            self.start(member)

    def start(self, member: Member) -> None:
        member.start(self._command)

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
