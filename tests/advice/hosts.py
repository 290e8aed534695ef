"""Members with the flags of real deployments, and an operator who does what a message says and nothing else."""

import contextlib
import json
import os
import re
import shlex
import subprocess
import uuid
from functools import partial
from pathlib import Path

from kit import client
from kit.client import Refused, b64, fetch_json, unb64
from kit.launcher import WAIT_SECONDS_MAX, Member, Unavailable
from links import REFERENCE, anchor_of, anchors
from pages import ROOT

REVGATE, ETCD = os.environ["REVGATE"], os.environ["ETCD"]
REQUEST_SECONDS_MAX = 10
VALUE = "the first value of the store"
# The data of each new store, and the data after `Host.save`.
SAVED = {"account": VALUE}
LATEST = {**SAVED, "later": "not in the snapshot"}

until = partial(client.until, tolerate=OSError)


def run(program, *arguments, succeeds=True, **options):
    """Returns all output of a command. `succeeds=None` accepts any exit code."""
    command = [REVGATE if program == "revgate" else program, *map(str, arguments)]
    output = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}
    done = subprocess.run(command, timeout=WAIT_SECONDS_MAX, check=False, **output, **options)
    assert succeeds in (None, done.returncode == 0), f"{command}: {done.stdout}"
    return done.stdout


def printed(pattern, message):
    """Returns the words of a message that the pattern, or its group, matches."""
    match = re.search(pattern, message)
    assert match, f"{pattern!r} is not in: {message}"
    return shlex.split(match[match.lastindex or 0])


def restore_command(message):
    return printed(r"revgate snapshot restore \S+(?: --\S+-dir [^\s,]+)+(?: --skip-log-check)?", message)


def linked(message):
    """Returns the section of the manual that a message links, and checks that the message itself gives no command."""
    assert not re.search(r"restore \S+ --|empty data dir|remove it", message), message
    match = REFERENCE.search(message)
    assert match and match[3] in anchors(ROOT / match[2]), message
    sections = re.split(r"^#+ ", (ROOT / match[2]).read_text(), flags=re.MULTILINE)
    return next(section for section in sections if anchor_of(section.partition("\n")[0]) == match[3])


def move_away(path):
    return path.rename(f"{path}.{uuid.uuid4().hex}")


def flip(path, text):
    """Changes one bit in each copy of a text in a file."""
    places = until(lambda: [match.start() for match in re.finditer(text.encode(), path.read_bytes())], text)
    with path.open("r+b") as file:
        for place in places:
            os.pwrite(file.fileno(), bytes([ord(text[0]) ^ 8]), place)


class Host(Member):
    """A member whose program and flags can change between its starts."""

    def __init__(self, program, data_dir):
        super().__init__(program, data_dir)
        self.cluster, self.log_start = f"{self.name}={self.peer_url}", 0
        self.flags = {"--name": self.name, "--heartbeat-interval": 25, "--election-timeout": 250}

    @property
    def db(self):
        return self.data_dir / "member/snap/db"

    @property
    def wal_dir(self):
        return Path(self.flags.get("--wal-dir", self.data_dir / "member/wal"))

    def arguments(self):
        return [*super().arguments(), *(f"{flag}={value}" for flag, value in self.flags.items())]

    def start(self):
        self.log_start = len(self.log_text()) if self.log.exists() else 0
        return super().start()

    def says(self, text):
        """Waits for a line with this text since the last start, and returns it."""

        def lines():
            return [line for line in self.log_text()[self.log_start :].splitlines() if text in line]

        with contextlib.suppress(Unavailable):
            self.wait_ready(lines)
        if not lines():
            raise self.failure(f"has not said {text!r}")
        return lines()[-1]

    def refuses(self, text):
        """Starts the member, and returns the error with which it exits."""
        self.start().says(text)
        assert self.child.wait(WAIT_SECONDS_MAX) != 0
        self.stop()
        return self.says(text)

    def call(self, path, **body):
        return fetch_json(f"{self.url}/v3/{path}", "POST", body, seconds=REQUEST_SECONDS_MAX)

    def ask(self, path, **body):
        """Repeats a call until it succeeds."""
        responses = []
        self.wait_ready(lambda: not responses.append(self.call(path, **body)))
        return responses[0]

    def put(self, key, value):
        return self.ask("kv/put", key=b64(key), value=b64(value))["header"]

    def data(self):
        pairs = self.ask("kv/range", key=b64("\0"), range_end=b64("\0")).get("kvs", [])
        return {unb64(kv["key"]).decode(): unb64(kv["value"]).decode() for kv in pairs}

    def members(self):
        return self.ask("cluster/member/list", linearizable=True)["members"]

    def await_voters(self, count):
        self.wait_ready(lambda: [bool(member.get("isLearner")) for member in self.members()] == [False] * count)

    def cli(self, *command, **options):
        return run(*command, f"--endpoint={self.url}", **options)

    def advice(self, code, containing=""):
        """Waits until `revgate doctor` has a finding, and returns its advice."""

        def advices():
            report = json.loads(self.cli("revgate", "doctor", "--json", succeeds=None))
            findings = [finding for member in report["members"] for finding in member["findings"]]
            return [item["advice"] for item in findings if item["code"] == code and containing in item["advice"]]

        return until(advices, f"{self.name} reports {code} {containing}")[0]

    def fill_quota(self):
        """Writes the key `large` until the store is full."""

        def is_refused():
            try:
                self.call("kv/put", key=b64("large"), value=b64("x" * 100_000))
            except Refused as error:
                return "database space exceeded" in error.message

        self.wait_ready(is_refused)

    def save(self):
        """Saves a snapshot with `SAVED`, and then writes `LATEST`."""
        file = Path(f"{self.data_dir}.snapshot")
        self.data()
        self.cli("revgate", "snapshot", "save", file)
        self.put("later", LATEST["later"])
        return file

    def restore(self, file, hosts, program="revgate", flags=()):
        """Moves the data dir away, and restores this member of a cluster of `hosts`."""
        if self.data_dir.exists():
            move_away(self.data_dir)
        cluster = (f"--initial-cluster={listing(hosts)}", f"--initial-advertise-peer-urls={self.peer_url}")
        member = (f"--name={self.name}", f"--data-dir={self.data_dir}")
        return run(program, "snapshot", "restore", file, *member, *cluster, *flags)

    def continue_with_restored(self, message):
        """Runs the restore of a message, and takes over the directories that the message names."""
        command = restore_command(message)
        run(*command)
        assert "start with that data dir" in message
        self.data_dir = Path(command[command.index("--data-dir") + 1])
        if "an empty --wal-dir" in message:
            self.flags["--wal-dir"] = f"{self.wal_dir}.new"
        return self.start()

    def start_as_told(self, message, hosts):
        """Starts the member with its own flags, except for those that the message names."""
        message = message.replace("`", "")
        if "empty data dir" in message and self.data_dir.exists():
            move_away(self.data_dir)
        if re.search(r"(all|the current) members in --initial-cluster", message):
            self.cluster = listing(hosts)
        if state := re.search(r"--initial-cluster-state (\w+)", message):
            self.flags["--initial-cluster-state"] = state[1]
        if "--rejoin" in message:
            self.flags["--rejoin"] = "true"
        return self.start()


def listing(hosts):
    return ",".join(f"{host.name}={host.peer_url}" for host in hosts)


def start(hosts):
    for host in hosts:
        host.start()


def stop(hosts):
    for host in hosts:
        host.stop()


def assert_one_store(hosts, data):
    """Checks that the hosts are the voters of one cluster, that each accepts writes, and that all have this data."""
    marks = {f"mark/{host.name}": uuid.uuid4().hex for host in hosts}
    assert len({host.put(*mark)["cluster_id"] for host, mark in zip(hosts, marks.items(), strict=True)}) == 1
    for host in hosts:
        assert host.data() == data | marks, host.name
    hosts[0].await_voters(len(hosts))
    assert sorted(member["peerURLs"] for member in hosts[0].members()) == sorted([host.peer_url] for host in hosts)
    hosts[0].ask("kv/deleterange", key=b64("mark/"), range_end=b64("mark0"))


class Site:
    """The hosts of one test."""

    def __init__(self, root):
        self.root, self.hosts = root, []
        (root / "etcd").symlink_to(REVGATE)
        # The command of a deployment of etcd whose image is now that of revgate.
        self.swapped = [str(root / "etcd")]

    def new(self, count, program=(REVGATE, "serve"), has_wal_dir=False, flags=None):
        """Returns hosts that list each other, with `--initial-cluster-state new`. Does not start them."""
        hosts = [Host(program, self.root / f"m{len(self.hosts) + number}") for number in range(count)]
        self.hosts += hosts
        for host in hosts:
            host.cluster = listing(hosts)
            host.flags |= {"--initial-cluster-state": "new", **(flags or {})}
            if has_wal_dir:
                host.flags["--wal-dir"] = f"{host.data_dir}.wal"
        return hosts

    def static(self, count, **options):
        """Starts a cluster with `SAVED`."""
        hosts = self.new(count, **options)
        start(hosts)
        return self.fill(hosts)

    def kubeadm(self, count, program=None, **options):
        """Starts a cluster with `SAVED` as kubeadm does: each member lists only itself and the earlier ones."""
        hosts = self.new(count, program or self.swapped, **options)
        for number, host in enumerate(hosts):
            host.cluster = listing(hosts[: number + 1])
            if number == 0:
                del host.flags["--initial-cluster-state"]
            else:
                host.flags["--initial-cluster-state"] = "existing"
                hosts[0].ask("cluster/member/add", peerURLs=[host.peer_url])
            host.start().data()
            host.await_voters(number + 1)
        return self.fill(hosts)

    def fill(self, hosts):
        hosts[0].put("account", VALUE)
        for host in hosts:
            assert host.data() == SAVED
            if host.command[0] == ETCD:
                # An earlier SIGTERM ends etcd like a crash.
                host.says("notifying init daemon")
        return hosts
