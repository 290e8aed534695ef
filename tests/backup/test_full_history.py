"""Tests `--compact-before-full` in clusters, and with a backup."""

import os
import random
import time
from concurrent.futures import ThreadPoolExecutor

from kit.client import until
from kit.launcher import form_cluster, start_all
from store import Member, leader_of
from support import BucketScenario, Scenario

FLAG = "--compact-before-full"
DELETED = "deleted the oldest history"
MIB = 1 << 20
IS_LONG = bool(os.environ.get("REVGATE_CI_LONG"))


def quota(size: int) -> str:
    return f"--quota-backend-bytes={size}"


def start(members: list[Member]) -> list[Member]:
    form_cluster(members)
    start_all(members)
    return members


def move_leader(members: list[Member], target: Member) -> None:
    target_id = target.call("maintenance/status")["header"]["member_id"]
    leader_of(members).call("maintenance/transfer-leadership", targetID=target_id)
    until(target.is_leader, "the leader has changed")


def update(member: Member, total_bytes: int) -> int:
    return max(member.put("key", bytes(100_000)) for _ in range(total_bytes // 100_000))


class FullHistory(Scenario):
    def test_updates_of_many_quotas_are_accepted_and_restored(self) -> None:
        size, quotas, seconds_per_quota = (4 * MIB, 20, 10) if IS_LONG else (2 * MIB, 3, 0)
        value_bytes, writers = 16_000, 6
        keys, per_quota = size * 2 // 5 // value_bytes, size // value_bytes
        members = start([self.member(FLAG, quota(size)) for _ in range(3)])
        self.backup.wait_for(1)
        # The key and the seed of the value, by revision.
        model: dict[int, tuple[str, int]] = {}
        latencies, began = [], time.monotonic()

        def value(seed: int) -> bytes:
            return random.Random(seed).randbytes(value_bytes)

        def write(number: int) -> None:
            time.sleep(max(0, began + number / per_quota * seconds_per_quota - time.monotonic()))
            key, sent = f"app/{number if number < keys else random.Random(number).randrange(keys)}", time.monotonic()
            model[members[number % 3].put(key, value(number))] = key, number
            latencies.append(time.monotonic() - sent)

        total = keys + quotas * (per_quota + 1)
        with ThreadPoolExecutor(writers) as pool:
            for number, _ in enumerate(pool.map(write, range(total))):
                if number == total // 2:
                    move_leader(members, next(member for member in members if not member.is_leader()))
        compactions = [member.log_text().count(DELETED) for member in members]
        print(f"{total} writes in {time.monotonic() - began:.0f} s, slowest {max(latencies):.2f} s, {compactions=}")
        self.backup.wait_for(last := max(model))
        self.assertEqual(self.backup.ranges(), [(1, last)])
        for member in members:
            self.assertNotIn("NOSPACE", member.log_text())
            self.assertEqual(member.metric("gaps_total"), 0)
        self.assertEqual(len(members[0].pairs(last - per_quota // 20)), keys, "recent history stays")
        for target in range(last, keys, -last // (5 if IS_LONG else 2)):
            expected = dict(model[revision] for revision in range(2, target + 1))
            pairs = self.restored_pairs("--revision", target)
            self.assertEqual(pairs.keys(), expected.keys())
            self.assertEqual([key for key in pairs if pairs[key].value != value(expected[key])], [], target)


class FullHistoryOfOneMember(BucketScenario):
    def test_a_follower_compacts_for_its_lower_quota(self) -> None:
        leader, follower = members = start([self.member(f"{FLAG}=false"), self.member(FLAG, quota(2 * MIB))])
        move_leader(members, leader)
        self.backup.wait_for(1)
        self.backup.wait_for(last := update(leader, 6 * MIB))
        until(lambda: DELETED in follower.log_text(), "the follower compacts")
        self.assertEqual(self.backup.ranges(), [(1, last)])
        self.assertNotIn(DELETED, leader.log_text())
        until(lambda: f"different values of {FLAG}" in leader.cli("doctor", status=None).stdout, "doctor compares")

    def test_a_silent_bucket_does_not_stop_writes(self) -> None:
        member = self.started(FLAG, quota(2 * MIB))
        self.proxy.rule = lambda request, _: request.stay_silent()
        update(member, 6 * MIB)
        self.assertRegex(member.log_text(), r"is_ahead_of_backup\W+true")
