"""Members of etcd and of revgate, each with a client of its own port. ETCD and REVGATE name the programs."""

import functools
import json
import os
import re
import shutil
import subprocess
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Self

from kit import launcher
from kit.client import Client, Json, Refused, refusal, span, until
from kit.launcher import POLL_SECONDS, WAIT_SECONDS_MAX

REVGATE, ETCD = os.environ["REVGATE"], os.environ["ETCD"]
ETCD_VERSION = re.search(r"Version: (\S+)", subprocess.check_output([ETCD, "--version"], text=True))[1]
ETCD_MINOR = int(ETCD_VERSION.split(".")[1])
# The program that restores snapshots for this version of etcd.
ETCDUTL = Path(ETCD).with_name("etcdutl" if ETCD_MINOR > 4 else "etcdctl")
# The timeouts of requests and probes grow with the election timeout. Only a scenario that waits for one of them, or
# for an election, uses the short one.
SHORT_TIMEOUTS, LONG_TIMEOUTS = "--election-timeout=1000", "--election-timeout=10000"
# A single etcd waits for up to one election timeout at each start, and cannot lose its leadership.
SINGLE_ETCD = ("--heartbeat-interval=20", "--election-timeout=100")
# No test cuts the power, and a busy disk would make requests time out. In etcd 3.4, the flag can skip writes too.
NO_SYNC = ("--unsafe-no-fsync",) if ETCD_MINOR > 4 else ()
ELECTION_ERRORS = re.compile("etcdserver: (leader changed|no leader|request timed out)")
READS = ("kv/range", "lease/leases", "lease/timetolive", "maintenance/hashkv")
ROOT_PASSWORD = "root-secret"
# The member id of the alarm with which revgate freezes etcd begins with these hexadecimal digits.
FREEZE_PREFIX = "72657667"


def execute(*command: object, status: int | None = 0) -> subprocess.CompletedProcess[str]:
    """Runs a command, and checks its exit code unless `status` is None."""
    env = {name: value for name, value in os.environ.items() if not name.startswith(("ETCD", "REVGATE_"))}
    options = {"stdin": subprocess.DEVNULL, "capture_output": True, "text": True, "timeout": WAIT_SECONDS_MAX}
    done = subprocess.run(list(map(str, command)), env=env, **options)
    assert status in (None, done.returncode), f"{command} exited with {done.returncode}:\n{done.stdout}{done.stderr}"
    return done


class Server(launcher.Member, Client):
    def __init__(self, command: Sequence[str], data_dir: Path) -> None:
        launcher.Member.__init__(self, command, data_dir)
        Client.__init__(self, self.port)

    def call(self, method: str, **request: object) -> Json:
        send = functools.partial(super().call, method, **request)
        return self.across_elections(send) if method in READS or request.get("action") == "GET" else send()

    def across_elections[T](self, call: Callable[[], T]) -> T:
        """Sends a request again if an election interrupts it, which can happen at any time in a cluster."""
        deadline = time.monotonic() + WAIT_SECONDS_MAX
        while True:
            try:
                return call()
            except Refused as error:
                if not (self.is_in_cluster() and ELECTION_ERRORS.search(str(error)) and time.monotonic() < deadline):
                    raise
            time.sleep(POLL_SECONDS)

    def is_in_cluster(self) -> bool:
        return "," in self.cluster

    def is_leader(self) -> bool:
        return self.metric("etcd_server_is_leader") == 1


class Etcd(Server):
    def __init__(self, data_dir: Path, *flags: str) -> None:
        super().__init__([ETCD, "--bcrypt-cost=4", *NO_SYNC, *flags], data_dir)

    def is_ready(self) -> bool:
        # etcd 3.4 has no /readyz, and an alarm makes /health fail.
        try:
            Client(self.port).alarms()
        except launcher.Unavailable as error:
            return "user name" in str(error)
        return True

    def hash(self) -> tuple[int, int]:
        if ETCD_MINOR >= 6:
            return super().hash()
        # Older gateways have no path for HashKV.
        user = [f"--user=root:{ROOT_PASSWORD}"] if self.headers else []
        done = execute("etcdctl", f"--endpoints={self.url}", *user, "endpoint", "hashkv", "-wjson", status=None)
        if done.returncode:
            raise launcher.Unavailable(done.stderr)
        reply = json.loads(done.stdout)[0]["HashKV"]
        return reply["hash"], max(reply.get("compact_revision", 0), 0)

    def is_frozen(self) -> bool:
        return any(kind == "CORRUPT" and f"{member:x}".startswith(FREEZE_PREFIX) for kind, member in self.alarms())

    def add_user(self, name: str, password: str, **permissions: str) -> None:
        """Adds a user with a role of the same name. `READ="app/"` lets the role read that folder."""
        self.call("auth/role/add", name=name)
        for kind, key in permissions.items():
            self.call("auth/role/grant", name=name, perm={"permType": kind, **span(key)})
        self.call("auth/user/add", name=name, password=password)
        self.call("auth/user/grant", user=name, role=name)

    def enable_auth(self) -> None:
        self.add_user("root", ROOT_PASSWORD)
        self.call("auth/enable")
        self.log_in("root", ROOT_PASSWORD)

    def wipe(self) -> None:
        """Restarts the member without data, and with the same cluster id."""
        self.kill()
        shutil.rmtree(self.data_dir)
        self.headers = {}
        self.run()

    def save(self) -> Path:
        """Returns a copy of the data directory. Restarts the member."""
        self.stop()
        copy = shutil.copytree(self.data_dir, f"{self.data_dir}-saved", ignore=shutil.ignore_patterns("*.tmp"))
        self.run()
        return Path(copy)

    def restore(self, saved: Path, bump: int = 0) -> None:
        """Restarts the member with the saved data, and with the same cluster id."""
        self.stop()
        shutil.rmtree(self.data_dir)
        if bump:
            flags = ("--skip-hash-check", f"--bump-revision={bump}", "--mark-compacted", *self.identity())
            execute("etcdutl", "snapshot", "restore", saved / "member/snap/db", *flags)
        else:
            saved.rename(self.data_dir)
        self.run()


class Proxy(Server):
    def __init__(self, data_dir: Path, url: str) -> None:
        super().__init__([ETCD, "grpc-proxy", "start", f"--endpoints={url}"], data_dir)

    def arguments(self) -> list[str]:
        addresses = (f"--{flag}={launcher.HOST}:{self.port}" for flag in ("listen-addr", "advertise-client-url"))
        return [*self.command, f"--data-dir={self.data_dir}", *addresses]

    def is_ready(self) -> bool:
        return bool(until(lambda: self.request("GET", "/metrics"), "the proxy responds"))


class Revgate(Server):
    def __init__(self, data_dir: Path, *flags: str) -> None:
        if not any(flag.startswith("--election-timeout") for flag in flags):
            flags = (LONG_TIMEOUTS, *flags)
        super().__init__([REVGATE, "serve", "--bcrypt-cost=4", "--drain-timeout=1s", *flags], data_dir)

    def start_unready(self) -> Self:
        """Starts the member, and waits only until its port is open."""
        self.start()
        until(lambda: self.assert_running() or not refusal(self.request, "GET", "/livez"), "the member is live")
        return self

    def migration(self) -> Json:
        return json.loads(self.request("GET", "/migration"))

    def wait_state(self, state: str) -> Json:
        found: Json = {}
        try:
            until(lambda: found.update(self.migration()) or found["state"] == state, f"the state is {state}")
        except AssertionError as error:
            raise AssertionError(f"{error}; {found}") from None
        return found

    def finish(self) -> Json:
        return json.loads(self.request("POST", "/migration/finish"))

    def abort(self) -> Json:
        return json.loads(self.request("POST", "/migration/abort"))

    def cli(self, *arguments: object, status: int | None = 0) -> subprocess.CompletedProcess[str]:
        return execute(REVGATE, *arguments, f"--endpoint={self.url}", status=status)


def leader_of[S: Server](members: Sequence[S]) -> S:
    return until(lambda: next((m for m in members if m.child and m.is_leader()), None), "a member is the leader")
