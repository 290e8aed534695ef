"""The base class of the scenarios, which gives each test a directory and stops its servers."""

import contextlib
import itertools
import re
import tempfile
import unittest
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path
from typing import TypeVar

import pytest
from kit.client import ALL_KEYS, Client, Json, Refused, Watch, delete_op, put_op, refusal, until
from kit.launcher import form_cluster, start_all
from kit.relay import Relay
from servers import SHORT_TIMEOUTS, SINGLE_ETCD, Etcd, Revgate, Server

NO_LEADER = "etcdserver: no leader"
FAILED_PRECONDITION = 9

T = TypeVar("T")
central, long_only = pytest.mark.central, pytest.mark.long


def write_history(client: Client, folder: str) -> int:
    """Creates, changes, deletes and recreates keys, also in transactions and with leases. Returns the last revision."""
    kept, revoked = client.grant(), client.grant()
    for name in ("a", "b", "c", "sub/1", "sub/2"):
        client.put(f"{folder}/{name}", name)
    client.put(f"{folder}/a", b"\x00\xff")
    client.delete(f"{folder}/b")
    client.txn(put_op(f"{folder}/z", ""), delete_op(f"{folder}/sub/"), put_op(f"{folder}/b", lease=kept))
    client.txn(put_op(f"{folder}/y", lease=revoked), put_op(f"{folder}/x", lease=revoked))
    client.call("lease/revoke", ID=revoked)
    return client.put(f"{folder}/c", "", ignore_value=True, lease=kept)


class Scenario(unittest.TestCase):
    def setUp(self) -> None:
        self.work = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.serials = itertools.count()
        self.servers: list[Server] = []
        # Registered before the servers, so that their end releases the calls that still wait.
        self.threads = self.enterContext(ThreadPoolExecutor(16))

    def tearDown(self) -> None:
        print(*(server.failure("ran") for server in self.servers if server.log.exists()), sep="\n")

    def closing(self, resource: T) -> T:
        if isinstance(resource, Server):
            self.servers.append(resource)
        return self.enterContext(contextlib.closing(resource))

    def new_path(self, name: str) -> Path:
        return self.work / f"{name}-{next(self.serials)}"

    def etcd(self, *flags: str) -> Etcd:
        return self.closing(Etcd(self.new_path("etcd"), *SINGLE_ETCD, *flags)).run()

    def revgate(self, *flags: str) -> Revgate:
        """Returns a stopped member."""
        return self.closing(Revgate(self.new_path("revgate"), *flags))

    def follower(self, source: Etcd | Relay, *flags: str) -> Revgate:
        """Returns a member whose first copy is complete."""
        return self.revgate(f"--follow={source.url}", *flags).run()

    def relay(self, etcd: Etcd) -> Relay:
        return self.closing(Relay(etcd.port))

    def relayed(self, *flags: str) -> tuple[Etcd, Relay, Revgate]:
        etcd = self.etcd()
        relay = self.relay(etcd)
        return etcd, relay, self.follower(relay, *flags)

    def followers(self, *sources: Etcd | Relay) -> list[Revgate]:
        urls = ",".join(source.url for source in sources)
        members = [self.revgate(f"--follow={urls}", SHORT_TIMEOUTS) for _ in range(3)]
        form_cluster(members)
        start_all(members)
        return members

    def watch(self, client: Client, *requests: Json) -> Watch:
        return self.closing(Watch(client, *(requests or [ALL_KEYS])))

    def in_background(self, call: Callable[..., T], *arguments: object, **fields: object) -> Future[T]:
        return self.threads.submit(call, *arguments, **fields)

    def refused(self, text: str, call: Callable[..., object], *arguments: object, **fields: object) -> Refused:
        error = refusal(call, *arguments, **fields)
        self.assertIsNotNone(error, f"{call.__name__}{arguments} {fields} succeeded")
        self.assertTrue(re.search(text, str(error)), f"{text!r} is not in: {error}")
        return error

    def assert_copies(self, member: Client, etcd: Client) -> None:
        """Waits until the member has etcd's revision, and compares the keys, the hash and the history."""
        revision = until(etcd.revision, "etcd responds")
        until(lambda: member.revision() >= revision, f"the member has revision {revision}")
        self.assertEqual(until(member.revision, "the member responds"), revision)
        self.assertEqual(member.records(serializable=True), etcd.records(serializable=True))
        expected = until(etcd.hash, "etcd returns its hash")
        compacted = expected[1]
        until(lambda: member.hash()[1] == compacted, f"the member is compacted at revision {compacted}")
        self.assertEqual(member.hash(), expected)
        if (first := max(compacted, 1) + 1) <= revision:
            self.assertEqual(member.history(first, revision), etcd.history(first, revision))

    def assert_follows(self, member: Revgate, etcd: Etcd) -> None:
        """Checks that both sides accept writes, and that etcd stores them all."""
        member.wait_state("following")
        until(lambda: etcd.put("probe/etcd"), "etcd accepts a write")
        revision = until(lambda: member.put("probe/revgate"), "the member accepts a write")
        self.assertEqual(until(lambda: etcd.get("probe/revgate"), "etcd has the key").mod_revision, revision)
        self.assert_copies(member, etcd)

    def assert_took_over(self, member: Revgate, etcd: Etcd) -> None:
        """Checks that only the member accepts writes."""
        member.wait_state("finished")
        self.assertTrue(etcd.is_frozen())
        frozen = etcd.revision()
        self.refused("corrupt", etcd.across_elections, lambda: etcd.put("probe/etcd"))
        self.refused("corrupt", etcd.across_elections, lambda: etcd.delete("probe/"))
        self.assertGreater(until(lambda: member.put("probe/revgate"), "the member accepts a write"), frozen)
        self.assertEqual(etcd.revision(), frozen)
        self.assertEqual(member.records(revision=frozen), etcd.records())
        self.assertEqual(member.alarms(), [])
