"""Simulates the host of one member: a root directory, a loopback address, free ports, and the program named `etcd`."""

import os
import pathlib
import socket
import string

from kit import client
from kit.launcher import Process, free_port

HERE = pathlib.Path(__file__).resolve().parent
PROGRAM = pathlib.Path(os.environ["REVGATE"]).resolve()
ORIGINAL = bool(os.environ.get("ORIGINAL"))
WAIT_SECONDS_MAX = 40


def until(what, attempt):
    """Repeats `attempt` until it raises no error. Returns its result."""
    return client.until(lambda: [attempt()], what, interval=0.2, seconds=WAIT_SECONDS_MAX, tolerate=OSError)[0]


class Host(Process):
    def __init__(self, work, number):
        self.root = work / f"node{number}"
        self.working_directory = self.root / "empty"
        super().__init__([], self.root / "log", cwd=self.working_directory)
        self.name, self.address = self.root.name, f"127.0.0.{10 + number}"
        self.client_port, self.peer_port, self.metrics_port, self.http_port = (free_port() for _ in range(4))
        self.client_url = f"https://{self.address}:{self.client_port}"
        self.peer_url = f"https://{self.address}:{self.peer_port}"
        self.working_directory.mkdir(parents=True)
        self.log.touch()
        (self.root / "etcd").symlink_to(PROGRAM)
        self.notifications = None

    def lines(self, template, members, **values):
        """Fills in a file of `files/`, and returns its lines without the comments."""
        cluster = ",".join(f"{member.name}={member.peer_url}" for member in members)
        text = string.Template((HERE / "files" / template).read_text())
        lines = text.substitute(vars(self), cluster=cluster, **values).splitlines()
        return [line for line in lines if line and not line.startswith("#")]

    def run(self, arguments, variables=None):
        self.command, self.env = [self.root / "etcd", *arguments], variables or {}
        self.start()

    def start_service(self, arguments, variables):
        """Starts the program like a systemd unit with Type=notify."""
        path = self.root / "notify"
        path.unlink(missing_ok=True)
        self.notifications = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        self.notifications.bind(str(path))
        self.notifications.setblocking(False)
        self.run(arguments, variables | {"NOTIFY_SOCKET": str(path)})

    def receive(self, state):
        """Reads notifications up to one with this state. Raises an OSError if it has not arrived."""
        while state not in self.notifications.recv(4096).decode().splitlines():
            pass

    def wait_until(self, what, attempt):
        """Like `until`, but fails as soon as the program has ended."""

        def while_running():
            self.assert_running()
            return attempt()

        return until(f"{self.name} {what}", while_running)

    def shut_down(self):
        code = self.stop(seconds=WAIT_SECONDS_MAX)
        # etcd dies from the signal, and does not report that it stops.
        if not ORIGINAL:
            assert code == 0, f"{self.name} stopped with exit code {code}"
            if self.notifications:
                until(f"{self.name} sends STOPPING=1", lambda: self.receive("STOPPING=1"))
