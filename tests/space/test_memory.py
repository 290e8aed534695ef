"""Tests members under the memory limit of a cgroup."""

import contextlib
import json
import os
import re
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from kit.cgroup import MemoryGroup
from kit.client import put_op, until
from support import MIB, TXN_OPERATIONS_MAX, Member, Scenario, files_in

pytestmark = pytest.mark.root

TOO_SMALL = re.compile(r"the memory limit of (\d+) MiB is too small.* at least (\d+) MiB")
CLIENTS = 4
# Several times the number of revisions that fit into a limit of 64 MiB.
PUTS_MAX = 3_000_000


def evict_files(directory: Path) -> int:
    """Removes the files from the page cache, as a reboot does. Returns their total size."""
    for path in files_in(directory):
        with path.open("rb") as file:
            os.fsync(file.fileno())
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
    return sum(path.stat().st_size for path in files_in(directory))


def bytes_read_from_disk(member: Member) -> int:
    return int(re.findall(r"^read_bytes: (\d+)", Path(f"/proc/{member.child.pid}/io").read_text(), re.MULTILINE)[0])


def named_limits(member: Member) -> list[tuple[int, int]]:
    """Returns the limit and the minimum of each warning in the log, in MiB."""
    return [(int(limit), int(minimum)) for limit, minimum in TOO_SMALL.findall(member.log_text())]


class MemoryLimit(Scenario):
    def setUp(self) -> None:
        super().setUp()
        self.group = self.enterContext(contextlib.closing(MemoryGroup()))

    def limited_member(self, size: int) -> Member:
        self.group.set_limit(size)
        member = self.member()
        member.command[:0] = self.group.launcher()
        return member

    def test_accepts_all_updates_and_restarts_at_the_limit(self) -> None:
        member = self.limited_member(64 * MIB).run()
        keys = [[f"app/{client}/{number}" for number in range(TXN_OPERATIONS_MAX)] for client in range(CLIENTS)]
        bodies = [json.dumps({"success": [put_op(key, bytes(200)) for key in own]}).encode() for own in keys]
        rounds, rounds_per_check = 0, 25

        def update(body: bytes) -> None:
            for _ in range(rounds_per_check):
                member.request("POST", "/v3/kv/txn", body)

        with ThreadPoolExecutor(CLIENTS) as pool:
            while member.log_text().count("deleted the oldest history") < 4:
                self.assertLess(rounds * CLIENTS * TXN_OPERATIONS_MAX, PUTS_MAX, "the limit was not reached")
                list(pool.map(update, bodies))
                rounds += rounds_per_check
        self.assertEqual({each.key: each.version for each in member.records()}, dict.fromkeys(sum(keys, []), rounds))
        self.assertEqual(member.compactions().keys(), {("memory", "recent")})
        self.assertIn("raise the memory limit", member.wait_for_finding("retention_cut")["advice"])
        self.assertNotIn("memory_low", member.findings())
        self.assert_never_full(member)

        before = member.revision(), member.hash()
        self.assertEqual(member.stop(), 0)
        size = evict_files(member.data_dir)
        self.assertGreater(size, 64 * MIB, "the files must not fit into the page cache")
        member.run()
        self.assertLess(bytes_read_from_disk(member), 2 * size)
        self.assertEqual((member.revision(), member.hash()), before)
        self.assertEqual(named_limits(member), [])
        self.assertEqual(self.group.kills(), 0)

    def test_names_the_lowest_limit(self) -> None:
        member = self.limited_member(48 * MIB).run()
        self.assertEqual(named_limits(member), [(48, 64)])

    def test_names_the_limit_that_the_stored_keys_need(self) -> None:
        member = self.limited_member(1024 * MIB).run()
        values = {f"app/{number:01000}": b"value" for number in range(30_000)}
        member.put_all(values)
        self.assertEqual(member.stop(), 0)

        self.group.set_limit(64 * MIB)
        member.start()
        [(limit, minimum), *_] = until(lambda: named_limits(member), "the log names a minimum")
        self.assertEqual(limit, 64)
        self.assertTrue(64 < minimum < 256, minimum)

        member.stop()
        member.log.write_text("")
        self.group.set_limit(minimum * MIB)
        member.run()
        self.assertEqual(named_limits(member), [])
        self.assert_values(member.values(), values)
