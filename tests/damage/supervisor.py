"""Runs the members of a cluster as a supervisor does, reads their logs, and tests whether they are equal."""

import contextlib
import datetime
import http.client
import json
import os
import re
import signal
import time
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple, Self

from kit import launcher
from kit.launcher import HOST, Unavailable

REQUEST_SECONDS_MAX = 30
RESTART_PAUSE_SECONDS = 0.5
FLAGS = (
    "--heartbeat-interval=100",
    "--wal-segment-bytes=64KiB",
    "--max-wals=1",
    "--drain-timeout=1s",
    "--bcrypt-cost=4",
    "--metrics=basic",
    "--log-format=json",
    "--scrub-interval=500ms",
)
SCRUB_METRIC = re.compile(rb"^revgate_scrub_completed_timestamp_seconds (\S+)$", re.MULTILINE)
EXIT_FAILED = 1
EXIT_MESSAGE = re.compile(rb'"(failed to start|failed to stop cleanly|fatal error, exiting)')
# The errors that name damage in each file. If one file has lost entries, a member cannot tell which.
DAMAGE_ERRORS = {
    "data file": r"the data file is damaged: |damaged record|does not match the data file"
    r"|snap/db(: page \d+: |: both meta pages are damaged|: the file is truncated| was truncated| was overwritten)"
    r"|bucket \S+ does not exist|is a bucket where a plain key is needed",
    "log": r"\.wal: damaged at offset \d+|the write-ahead log is missing|does not match the data file",
}

Json = dict[str, Any]


def time_of(log_line: bytes) -> float:
    stamp = re.search(rb"\d{4}-\d\d-\d\dT[\d:.]+Z", log_line)
    return datetime.datetime.fromisoformat(stamp[0].decode()).timestamp() if stamp else time.time()


class Exit(NamedTuple):
    code: int
    # The line in which the process gave its reason, or an empty text.
    message: str

    def names_damage(self, file: str) -> bool:
        return self.code == EXIT_FAILED and bool(re.search(DAMAGE_ERRORS[file], self.message))


class NotSent(Unavailable):
    """The connection failed before the request was sent."""


class Connection:
    """A connection to the JSON API, for one thread. It reconnects after a failure."""

    def __init__(self, port: int, seconds: float = REQUEST_SECONDS_MAX) -> None:
        self._http = http.client.HTTPConnection(HOST, port, timeout=seconds)

    def close(self) -> None:
        self._http.close()

    def get(self, path: str) -> bytes:
        with self._request("GET", path, None) as response:
            return response.read()

    def call(self, method: str, request: Json) -> Json:
        with self._request("POST", f"/v3/{method}", json.dumps(request).encode()) as response:
            reply: Json = json.loads(response.read())
            return reply

    @contextlib.contextmanager
    def watch(self, request: Json) -> Iterator[Iterator[Json]]:
        body = json.dumps({"create_request": request}).encode()
        with contextlib.closing(self), self._request("POST", "/v3/watch", body) as response:
            yield (json.loads(line) for line in response if line.endswith(b"\n"))

    @contextlib.contextmanager
    def _request(self, verb: str, path: str, body: bytes | None) -> Iterator[http.client.HTTPResponse]:
        if self._http.sock is None:
            try:
                self._http.connect()
            except OSError as error:
                raise NotSent(f"{path}: {error}") from error
        try:
            self._http.request(verb, path, body)
            response = self._http.getresponse()
            if response.status != http.HTTPStatus.OK:
                raise Unavailable(f"{path}: {response.status} {response.read()[:200].decode(errors='replace')!r}")
            yield response
        except (OSError, http.client.HTTPException) as error:
            self.close()
            raise Unavailable(f"{path}: {error!r}") from error


class Member(launcher.Member):
    def __init__(self, command: list[str], data_dir: Path, resources: contextlib.ExitStack) -> None:
        super().__init__(command, data_dir)
        self.connection = resources.enter_context(contextlib.closing(Connection(self.port)))
        self.started = 0.0
        # Events since the last call of `forget`: times of log lines, and exits.
        self.found: list[float] = []
        self.repaired: list[float] = []
        self.exits: list[Exit] = []
        self._exit_message = ""
        self._scrubs: set[float] = set()
        self._log = resources.enter_context(self.log.open("ab", buffering=0))
        self._log_reader = resources.enter_context(self.log.open("rb"))
        self._partial_line = b""
        resources.callback(self.close)

    def start(self) -> Self:
        self.started, self._exit_message = time.time(), ""
        self.connection.close()
        return super().start()

    @contextlib.contextmanager
    def frozen(self) -> Iterator[None]:
        """Suspends the process, if there is one, so that its files do not change."""
        process = self.child
        if process and process.poll() is None:
            os.kill(process.pid, signal.SIGSTOP)
            os.waitid(os.P_PID, process.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)
        try:
            yield
        finally:
            if process:
                process.send_signal(signal.SIGCONT)

    def note(self, text: str) -> None:
        """Adds a line of the campaign to the member's log."""
        now = datetime.datetime.now(datetime.UTC).isoformat()
        self._log.write(f"campaign {now}: {text}\n".encode())

    def forget(self) -> None:
        self.found, self.repaired, self.exits, self._scrubs = [], [], [], set()

    def supervise(self) -> None:
        """Reads new log lines, and restarts the process if it exited."""
        code = self.exit_code()
        self._read_log()
        if code is not None and time.time() > self.started + RESTART_PAUSE_SECONDS:
            self.exits.append(Exit(code, self._exit_message))
            self.note(f"restart after exit code {code}")
            self.start()

    def end(self, how: signal.Signals) -> None:
        """Stops the process. Records its exit unless the signal explains it."""
        code = self.stop(how)
        self._read_log()
        if code not in (None, 0, -how, 128 + how):
            self.exits.append(Exit(code, self._exit_message))

    def _read_log(self) -> None:
        *lines, self._partial_line = (self._partial_line + self._log_reader.read()).split(b"\n")
        for line in lines:
            for text, times in ((b"found damage", self.found), (b"repaired this member", self.repaired)):
                if text in line:
                    times.append(time_of(line))
            if EXIT_MESSAGE.search(line):
                self._exit_message = line.decode(errors="replace")

    def is_repaired(self) -> bool:
        return bool(self.repaired) and self.repaired[-1] >= max(self.found, default=0)

    def has_scrubbed(self, since: float) -> bool:
        """Returns true if a whole pass of the scrubber ran after a time."""
        with contextlib.suppress(Unavailable):
            if match := SCRUB_METRIC.search(self.connection.get("/metrics")):
                self._scrubs.add(float(match[1]))
        # The first pass that ends after that time may have begun before it, unless the process is younger.
        return sum(end > since for end in self._scrubs) >= (1 if self.started >= since else 2)

    def is_ready(self) -> bool:
        try:
            self.connection.get("/readyz")
        except Unavailable:
            return False
        return True

    def alarms(self) -> list[str]:
        reply = self.connection.call("maintenance/alarm", {"action": "GET"})
        return [alarm.get("alarm", "NONE") for alarm in reply.get("alarms", [])]


class Cluster:
    """Starts the members. They end when `resources` is closed."""

    def __init__(self, command: list[str], size: int, directory: Path, resources: contextlib.ExitStack) -> None:
        self.members = [Member(command, directory / f"m{number + 1}", resources) for number in range(size)]
        launcher.form_cluster(self.members)
        for member in self.members:
            member.start()

    def supervise(self) -> None:
        for member in self.members:
            member.supervise()

    def exits(self) -> Counter[int]:
        return Counter(code for member in self.members for code, _ in member.exits)

    def leader(self) -> Member:
        for member in self.members:
            status = member.connection.call("maintenance/status", {})
            if status.get("leader") == status["header"]["member_id"]:
                return member
        raise Unavailable("no member is the leader")

    def require_equal(self) -> None:
        """Raises `Unavailable` unless all members are ready voters with the same hash, and no alarm is raised."""
        for member in self.members:
            if not member.is_ready():
                raise Unavailable(f"{member.name} is not ready")
        expected = [(member.name, [member.peer_url], False) for member in self.members]
        hashes, revision = set(), 0
        for member in self.members:
            listed = member.connection.call("cluster/member/list", {"linearizable": True}).get("members", [])
            found = sorted((m.get("name", ""), m.get("peerURLs", []), m.get("isLearner", False)) for m in listed)
            if found != expected:
                raise Unavailable(f"{member.name} lists the members {found}")
            reply = member.connection.call("maintenance/hashkv", {"revision": revision})
            revision = revision or int(reply.get("hash_revision", reply["header"]["revision"]))
            hashes.add((reply.get("hash"), reply.get("compact_revision")))
        if len(hashes) > 1:
            raise Unavailable(f"the hashes at revision {revision} differ: {hashes}")
        if alarms := self.members[0].alarms():
            raise Unavailable(f"alarms are raised: {alarms}")
