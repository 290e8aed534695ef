"""Tests that a member comes back: after an absence, after a load, and after a start with too little memory."""

import contextlib
import re
import shutil
from pathlib import Path

from crowd import Crowd, Full
from kit.client import span, until
from limited import MIB, Scenario

MINIMUM = re.compile(r"the memory limit of \d+ MiB is too small.* at least (\d+) MiB")
# With this pause, a compaction ends only if the member hurries it.
SLOW_COMPACTIONS = "--compaction-sleep-interval=1h"


class Replays(Scenario):
    def churn(self, leader):
        """Writes and deletes 80 MB of names, of which the store never keeps more than 4 MB."""
        for _ in range(20):
            for _ in range(4):
                leader.put_batch("long", name_bytes=8000)
                leader.call("kv/deleterange", **span("long/"))
            leader.call("kv/compaction", revision=leader.put("probe"), physical=True)

    def replay(self, leader, follower):
        """Lets a stopped follower catch up, and returns the space that its store then uses."""
        follower.run().put("probe")
        self.assertEqual((leader.alarms(), follower.hash()), ([], leader.hash()))
        self.assertNotRegex(follower.log_text(), "raised the NOSPACE alarm|installed a snapshot")
        used_bytes = follower.metric("etcd_mvcc_db_total_size_in_use_in_bytes")
        follower.stop()
        return used_bytes

    def test_a_follower_compacts_while_it_replays_the_log_of_the_leader_or_its_own(self):
        leader, _, follower = self.cluster(64 * MIB)
        follower.put("probe")
        follower.stop()
        data_file = Path(follower.data_dir, "member/snap/db")
        old_file = shutil.copy(data_file, self.work)
        self.churn(leader)
        follower.command.append(SLOW_COMPACTIONS)
        self.replay(leader, follower)
        # No limit is near. Each name is in a put and in a tombstone, so the whole log would take more than 160 MB.
        follower.group.set_limit(1024 * MIB)
        shutil.copy(old_file, data_file)
        self.assertLess(self.replay(leader, follower), 140 * MIB)
        follower.command.append(f"--quota-backend-bytes={16 * MIB}")
        shutil.copy(old_file, data_file)
        self.assertLess(self.replay(leader, follower), 32 * MIB)


class FreedMemory(Scenario):
    def test_the_heap_of_clients_returns_after_they_have_left(self):
        member = self.member(128 * MIB).run()
        before = member.anonymous_bytes()
        with contextlib.closing(Crowd(member.port)) as crowd, contextlib.suppress(Full):
            for count in range(1, 1_500):
                crowd.json_stream()
                # These keys keep the heap from shrinking at its end.
                if count % 100 == 0:
                    member.put(f"pin/{count}".ljust(60_000, "k"))
                growth = member.anonymous_bytes() - before
        self.assertGreater(growth, 24 * MIB)
        until(lambda: member.anonymous_bytes() < before + growth / 2, "the memory has returned")


class SmallLimits(Scenario):
    def test_a_start_names_a_sufficient_minimum_before_it_is_killed(self):
        member = self.member(512 * MIB).run()
        # The beginning of the file says little about the rest.
        for name_bytes in [0] * 50 + [8000] * 100:
            member.put_batch("key", name_bytes=name_bytes)
        member.stop()
        index = Path(member.data_dir, "member/key-index")
        saved, named = index.read_bytes(), []
        for limit, has_index in ((64, True), (64, False), (24, True)):
            index.write_bytes(saved) if has_index else index.unlink(missing_ok=True)
            member.log.write_text("")
            member.group.set_limit(limit * MIB)
            member.start()
            until(lambda: member.exit_code() is not None, "the kernel has ended the member")
            named += map(int, MINIMUM.findall(member.log_text()))
        self.assertEqual(named, named[:1] * 3)
        self.assertLess(named[0], 170)
        member.group.set_limit(named[0] * MIB)
        member.run().put("key")
        self.assertEqual(member.group.kills(), 3)
        self.members.remove(member)
