"""Members in memory cgroups, and the base class of the scenarios."""

import contextlib
import itertools
import json
import os
import re
import subprocess
import tempfile
import unittest
from pathlib import Path

from crowd import Crowd, Full
from kit import launcher
from kit.cgroup import MemoryGroup
from kit.client import Client, Refused, span, until
from kit.launcher import WAIT_SECONDS_MAX, form_cluster, start_all

REVGATE = os.environ["REVGATE"]
MIB = 1 << 20
TXN_OPERATIONS_MAX = 128
INSUFFICIENT_STORAGE = 507
# The uses that end with their clients.
CLIENT_USES = ("requests", "responses", "streams", "watches", "events", "transfers", "waiters")
# The request for the metrics counts too.
OWN_CALL_BYTES = 10 << 10


class Member(launcher.Member, Client):
    def __init__(self, data_dir, limit, *flags):
        self.group = MemoryGroup()
        self.group.set_limit(limit)
        # The election timeout is long enough that a slow machine causes no election, and no request times out.
        command = [REVGATE, "serve", "--election-timeout=3000", "--drain-timeout=1s", *flags]
        super().__init__([*self.group.launcher(), *command], data_dir)
        Client.__init__(self, self.port)
        self.batches = itertools.count()

    def close(self):
        super().close()
        self.group.close()

    def gauges(self, name):
        """Returns the values of a metric with one label, by that label."""
        found = re.findall(rf'^{name}\{{\w+="(\w+)"\}} (\S+)$', self.request("GET", "/metrics").decode(), re.MULTILINE)
        return {label: int(value) for label, value in found}

    def uses(self):
        return self.gauges("revgate_memory_used_bytes")

    def limits(self):
        return self.gauges("revgate_limit_max")

    def anonymous_bytes(self):
        status = Path(f"/proc/{self.child.pid}/status").read_text()
        return int(re.findall(r"^RssAnon:\s+(\d+) kB", status, re.MULTILINE)[0]) << 10

    def put_batch(self, prefix, name_bytes=0, **fields):
        """Writes new keys in one transaction, and returns their names."""
        batch = next(self.batches)
        names = [f"{prefix}/{self.port}/{batch:05}{number:03}" for number in range(TXN_OPERATIONS_MAX)]
        names = [name.ljust(name_bytes, "k") for name in names]
        puts = [{"put": name, "value": "v", **fields} for name in names]
        self.request("POST", "/kv", json.dumps({"do": puts}).encode())
        return names

    def fill(self, prefix, **options):
        """Writes keys until the NOSPACE alarm refuses them, and returns their number."""
        for batches in itertools.count():
            try:
                self.put_batch(prefix, **options)
            except Refused as refusal:
                assert refusal.status == INSUFFICIENT_STORAGE, refusal
                return batches * TXN_OPERATIONS_MAX

    def count(self, prefix):
        found = self.call("kv/range", **span(prefix), count_only=True)
        return int(found.get("count", 0))

    def wait_until_clients_have_left(self):
        def is_freed():
            uses = self.uses()
            return uses["calls"] <= OWN_CALL_BYTES and not any(uses[use] for use in CLIENT_USES)

        until(is_freed, "the clients hold no memory")

    def doctor(self, *flags):
        command = [REVGATE, "doctor", "--endpoint", self.url, *flags]
        return subprocess.run(command, env=self.env, capture_output=True, text=True, timeout=WAIT_SECONDS_MAX).stdout


def until_refused(add, count_max):
    """Adds clients until a limit refuses one. Returns their number and the refusal."""
    for count in range(count_max):
        try:
            add()
        except Full as refusal:
            return count, str(refusal)
    raise AssertionError(f"no limit has refused any of {count_max} clients")


class Scenario(unittest.TestCase):
    def setUp(self):
        self.work = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.members = []

    def tearDown(self):
        self.assertEqual([member.group.kills() for member in self.members], [0] * len(self.members), "OOM kills")

    def member(self, limit, *flags):
        """Returns a stopped member. If the test fails, its output has the end of the log."""
        member = self.enterContext(contextlib.closing(Member(self.work / f"m{len(self.members)}", limit, *flags)))
        member.log.touch()
        self.addCleanup(lambda: print(member.failure("has ended")))
        self.members.append(member)
        return member

    def cluster(self, limit, *flags):
        """Returns three running members, the leader first."""
        members = [self.member(limit, *flags) for _ in range(3)]
        form_cluster(members)
        start_all(members)
        leader = until(lambda: next(filter(Member.is_leader, members), None), "a member leads")
        return sorted(members, key=lambda member: member is not leader)

    def crowd(self, port, **options):
        return self.enterContext(contextlib.closing(Crowd(port, **options)))
