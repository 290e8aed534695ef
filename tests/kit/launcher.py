"""Starts and stops revgate, etcd and other programs."""

import contextlib
import http.client
import os
import signal
import socket
import subprocess
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Self

HOST = "127.0.0.1"
WAIT_SECONDS_MAX = 90
STOP_SECONDS_MAX = 60
POLL_SECONDS = 0.02
LOG_CHARACTERS_SHOWN = 4000


class Unavailable(Exception):
    """A request failed, or a condition did not hold in time."""


def free_port() -> int:
    """Returns a port that is reserved for one minute."""
    return int(subprocess.check_output(Path(__file__).resolve().parents[1] / "free-port"))


def reserve_port() -> socket.socket:
    """Returns a bound socket that does not listen. Until it is closed, its port stays free for a server."""
    placeholder = socket.socket()
    placeholder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    placeholder.bind((HOST, 0))
    return placeholder


def openssl(*arguments: str | Path, data: bytes = b"") -> bytes:
    done = subprocess.run(["openssl", *arguments], input=data, capture_output=True, check=False)
    assert done.returncode == 0, done
    return done.stdout


class Process:
    """A program that appends its output to a log. It can start again after it has stopped."""

    def __init__(
        self, command: Sequence[str], log: str | Path, env: dict[str, str] | None = None, cwd: str | Path | None = None
    ) -> None:
        self.command, self.log, self.cwd = list(command), Path(log), cwd
        self.name = self.log.stem
        # Both servers also read their flags from the environment.
        inherited = {name: value for name, value in os.environ.items() if not name.startswith(("ETCD_", "REVGATE_"))}
        self.env = inherited if env is None else env
        self.child: subprocess.Popen[bytes] | None = None

    def arguments(self) -> list[str]:
        return self.command

    def start(self) -> Self:
        with self.log.open("ab") as log:
            self.child = subprocess.Popen(
                self.arguments(), env=self.env, cwd=self.cwd, stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )
        return self

    def log_text(self) -> str:
        return self.log.read_text(errors="replace")

    def failure(self, what: str) -> Unavailable:
        return Unavailable(f"{self.name} {what}. End of its log:\n{self.log_text()[-LOG_CHARACTERS_SHOWN:]}")

    def exit_code(self) -> int | None:
        """Returns the exit code if the program has ended by itself."""
        return self.child.poll() if self.child else None

    def assert_running(self) -> None:
        if self.child is None or self.exit_code() is not None:
            raise self.failure(f"is not running (exit code {self.exit_code()})")

    def wait_ready(self, probe: Callable[[], object], seconds: float = WAIT_SECONDS_MAX) -> Self:
        """Waits until `probe` returns a true value. Failed requests count as false."""
        deadline = time.monotonic() + seconds
        while True:
            with contextlib.suppress(OSError, http.client.HTTPException):
                if probe():
                    return self
            self.assert_running()
            if time.monotonic() > deadline:
                raise self.failure(f"is not ready after {seconds:g} s")
            time.sleep(POLL_SECONDS)

    def stop(self, how: signal.Signals = signal.SIGTERM, seconds: float = STOP_SECONDS_MAX) -> int | None:
        """Sends a signal and waits for the end. Returns the exit code, or None if the program was already stopped."""
        if (child := self.child) is None:
            return None
        child.send_signal(how)
        try:
            return child.wait(seconds)
        except subprocess.TimeoutExpired:
            raise self.failure(f"did not stop within {seconds:g} s") from None
        finally:
            child.kill()
            child.wait()
            self.child = None

    def kill(self) -> None:
        """Simulates a crash. Fails if the program has already ended."""
        self.assert_running()
        self.stop(signal.SIGKILL)

    def close(self) -> None:
        self.stop(signal.SIGKILL)

    def cpu_seconds(self) -> float:
        assert self.child
        fields = Path(f"/proc/{self.child.pid}/stat").read_text().rpartition(")")[2].split()
        return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


class Member(Process):
    """revgate or etcd on free ports, with its log in DATA_DIR.log. `has_peers=False` omits the flags for a cluster."""

    def __init__(
        self,
        command: Sequence[str],
        data_dir: str | Path,
        scheme: str = "http",
        peer_scheme: str = "http",
        has_peers: bool = True,
        env: dict[str, str] | None = None,
    ) -> None:
        super().__init__(command, f"{data_dir}.log", env)
        self.data_dir, self.has_peers = Path(data_dir), has_peers
        self._placeholders = [reserve_port(), reserve_port()]
        self.port, self.peer_port = (int(placeholder.getsockname()[1]) for placeholder in self._placeholders)
        self.url = self.listen_urls = f"{scheme}://{HOST}:{self.port}"
        self.peer_url = self._listen_peer_url = f"{peer_scheme}://{HOST}:{self.peer_port}"
        self.cluster = f"default={self.peer_url}"

    def identity(self) -> list[str]:
        """Returns the flags that a restore of this member needs too."""
        peers = [f"--initial-advertise-peer-urls={self.peer_url}", f"--initial-cluster={self.cluster}"]
        return [f"--data-dir={self.data_dir}", *(peers if self.has_peers else [])]

    def arguments(self) -> list[str]:
        clients = [f"--listen-client-urls={self.listen_urls}", f"--advertise-client-urls={self.url}"]
        peers = [f"--listen-peer-urls={self._listen_peer_url}"] if self.has_peers else []
        return [*self.command, *self.identity(), *clients, *peers]

    def run(self) -> Self:
        return self.start().wait_ready(self.is_ready)

    def is_ready(self) -> bool:
        with contextlib.closing(http.client.HTTPConnection(HOST, self.port, timeout=WAIT_SECONDS_MAX)) as connection:
            connection.request("GET", "/readyz")
            return connection.getresponse().status == http.HTTPStatus.OK

    def close(self) -> None:
        super().close()
        for placeholder in self._placeholders:
            placeholder.close()


def form_cluster(members: Sequence[Member]) -> None:
    """Makes the members one cluster, in which each has the name of its data directory. Does not start them."""
    for member in members:
        member.command.append(f"--name={member.name}")
        member.cluster = ",".join(f"{other.name}={other.peer_url}" for other in members)


def start_all(members: Sequence[Member]) -> None:
    for member in members:
        member.start()
    for member in members:
        member.wait_ready(member.is_ready)
