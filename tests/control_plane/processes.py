"""Runs programs in the current directory. Ports are fixed, because each scenario has its own network namespace."""

import contextlib
import http.client
import os
import re
import subprocess
import time
from pathlib import Path

WAIT_SECONDS_MAX = 900
UNAVAILABLE = (OSError, http.client.HTTPException)


def log(text):
    print(time.strftime("%H:%M:%S"), text)


def shell(script):
    done = subprocess.run(["bash", "-ec", script], stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
    assert done.returncode == 0, f"{script}\n{done.stdout}"


def until(condition, what, interval=0.1):
    """Waits until `condition()` returns a true value, and returns it. Failed requests count as false."""
    deadline = time.monotonic() + WAIT_SECONDS_MAX
    while True:
        with contextlib.suppress(*UNAVAILABLE):
            if found := condition():
                return found
        assert time.monotonic() < deadline, f"timed out waiting until {what}"
        time.sleep(interval)


class Process:
    """A running program that appends its output to NAME.log."""

    def __init__(self, name, command):
        self.name, self.command = name, command
        self.start()

    def start(self):
        with open(f"{self.name}.log", "a") as output:
            self.child = subprocess.Popen(self.command.split(), stdout=output, stderr=output)

    def assert_running(self):
        assert self.child.poll() is None, f"{self.name} has exited, see {self.name}.log"

    def kill(self):
        self.assert_running()
        self.child.kill()
        self.child.wait()

    def cpu_seconds(self):
        fields = Path(f"/proc/{self.child.pid}/stat").read_text().rpartition(")")[2].split()
        return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")

    def memory_mib(self, field):
        """Returns a field of /proc/PID/status."""
        return int(re.search(rf"{field}:\s+(\d+)", Path(f"/proc/{self.child.pid}/status").read_text())[1]) / 1024
