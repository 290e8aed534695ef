"""Simulates the host of one member: a root directory, a loopback address, free ports, and the program named `etcd`."""

import os
import pathlib
import socket
import string
import subprocess
import time

HERE = pathlib.Path(__file__).resolve().parent
PROGRAM = pathlib.Path(os.environ["REVGATE"]).resolve()
ORIGINAL = bool(os.environ.get("ORIGINAL"))
WAIT_SECONDS_MAX = 40


def until(what, attempt):
    """Repeats `attempt` until it raises no error. Returns its result."""
    deadline = time.monotonic() + WAIT_SECONDS_MAX
    while True:
        try:
            return attempt()
        except OSError as error:
            assert time.monotonic() < deadline, f"timeout: {what}: {error}"
            time.sleep(0.2)


def free_port():
    return int(subprocess.check_output(HERE.parent / "free-port"))


class Host:
    def __init__(self, work, number):
        self.name, self.address = f"node{number}", f"127.0.0.{10 + number}"
        self.root = work / self.name
        self.client_port, self.peer_port, self.metrics_port, self.http_port = (free_port() for _ in range(4))
        self.client_url = f"https://{self.address}:{self.client_port}"
        self.peer_url = f"https://{self.address}:{self.peer_port}"
        self.log = self.root / "log"
        self.working_directory = self.root / "empty"
        self.working_directory.mkdir(parents=True)
        self.log.touch()
        (self.root / "etcd").symlink_to(PROGRAM)
        self.process = None
        self.notifications = None

    def lines(self, template, members, **values):
        """Fills in a file of `files/`, and returns its lines without the comments."""
        cluster = ",".join(f"{member.name}={member.peer_url}" for member in members)
        text = string.Template((HERE / "files" / template).read_text())
        lines = text.substitute(vars(self), cluster=cluster, **values).splitlines()
        return [line for line in lines if line and not line.startswith("#")]

    def start(self, arguments, variables=None):
        with self.log.open("a") as log:
            self.process = subprocess.Popen(
                [self.root / "etcd", *arguments], env=variables or {}, cwd=self.working_directory,
                stdin=subprocess.DEVNULL, stdout=log, stderr=log,
            )

    def start_service(self, arguments, variables):
        """Starts the program like a systemd unit with Type=notify."""
        path = self.root / "notify"
        path.unlink(missing_ok=True)
        self.notifications = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        self.notifications.bind(str(path))
        self.notifications.setblocking(False)
        self.start(arguments, variables | {"NOTIFY_SOCKET": str(path)})

    def receive(self, state):
        """Reads notifications up to one with this state. Raises an OSError if it has not arrived."""
        while state not in self.notifications.recv(4096).decode().splitlines():
            pass

    def wait_until(self, what, attempt):
        """Like `until`, but fails as soon as the program has ended."""

        def while_running():
            assert self.process.poll() is None, f"{self.name} ended with exit code {self.process.returncode}"
            return attempt()

        return until(f"{self.name} {what}", while_running)

    def stop(self):
        self.process.terminate()
        code = self.process.wait(WAIT_SECONDS_MAX)
        # etcd dies from the signal, and does not report that it stops.
        if not ORIGINAL:
            assert code == 0, f"{self.name} stopped with exit code {code}"
            if self.notifications:
                until(f"{self.name} sends STOPPING=1", lambda: self.receive("STOPPING=1"))

    def kill(self):
        if self.process:
            self.process.kill()
            self.process.wait()
