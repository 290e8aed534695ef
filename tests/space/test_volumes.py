"""Tests clusters on small, crowded and late volumes. `tests/conftest.py` enters a mount namespace for them."""

import contextlib
import itertools
import os
import re
import resource
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from kit.client import Client, Json, RequestFailed, put_op, until
from kit.launcher import start_all
from support import COMMAND_POLL_SECONDS, MIB, Member, Scenario, files_in, quota, value_of

VALUE_BYTES = 100_000
# Less than one segment of the default size.
LOG_BYTES_MAX = 56 * MIB
WAITED_IN_VAIN = "no compaction freed the disk"
DATA = {"app/name": b"shop"}


def free_bytes(directory: Path) -> int:
    space = os.statvfs(directory)
    return space.f_bavail * space.f_frsize


def log_bytes(member: Member) -> int:
    """Returns the disk space of the log. The member may remove segments at any time."""

    def measure() -> int:
        return sum(path.stat().st_blocks * 512 for path in files_in(member.data_dir) if "wal" in path.parent.name)

    return until(measure, "the log is measured", tolerate=FileNotFoundError)


def accepts_write(member: Member) -> bool:
    # A member that waits may not respond at all.
    with contextlib.suppress(RequestFailed):
        return Client(member.port, seconds=0.5).put("lost") > 0
    return False


def elect(leader: Member, members: list[Member]) -> None:
    leader_id = leader.call("maintenance/status")["header"]["member_id"]
    current = until(lambda: next(filter(Member.is_leader, members), None), "a member is the leader")
    current.call("maintenance/transfer-leadership", targetID=leader_id)
    until(leader.is_leader, "the leader has changed")


def write_burst(members: list[Member], total_bytes: int) -> dict[str, bytes]:
    """Updates a few large values through `members` from many clients, and returns the last values."""
    clients, value_bytes = 12, 1_000_000

    def update(client: int) -> tuple[str, bytes]:
        for number in range(total_bytes // value_bytes // clients):
            value = value_of(number * clients + client, value_bytes)
            members[client % len(members)].request("PUT", f"/kv/app/{client}", value)
        return f"app/{client}", value

    with ThreadPoolExecutor(clients) as pool:
        return dict(pool.map(update, range(clients)))


def unmount(directory: Path) -> None:
    if subprocess.run(["mountpoint", "--quiet", directory]).returncode == 0:
        subprocess.run(["umount", "--lazy", directory], check=True)


class VolumeScenario(Scenario):
    def mount(self, directory: Path, *source: object) -> None:
        directory.mkdir(0o700, exist_ok=True)
        subprocess.run(["mount", *map(str, source), directory], check=True)
        self.addCleanup(unmount, directory)

    def member_on_volume(self, size: int, *flags: str) -> Member:
        self.mount(directory := self.new_path(), "-t", "tmpfs", "-o", f"size={size},mode=700", "tmpfs")
        return self.member(*flags, data_dir=directory)


class SmallVolumes(VolumeScenario):
    def test_three_members_accept_updates_of_several_volumes(self) -> None:
        size, clients, keys_per_client = 128 * MIB, 6, 10
        members = [self.member_on_volume(size) for _ in range(3)]
        self.start_cluster(members)

        def update(client: int) -> dict[str, bytes]:
            values = {}
            for number in range(3 * size // VALUE_BYTES // clients):
                key = f"app/{client}/{number % keys_per_client}"
                values[key] = value_of(number * clients + client, VALUE_BYTES)
                members[client % 3].request("PUT", f"/kv/{key}", values[key])
                self.assertFalse(WAITED_IN_VAIN in members[client % 3].log_text(), WAITED_IN_VAIN)
            return values

        with ThreadPoolExecutor(clients) as pool:
            expected = {key: value for own in pool.map(update, range(clients)) for key, value in own.items()}
        for member in members:
            self.assert_values(member.values(), expected)
            self.assert_never_full(member)
            until(lambda member=member: log_bytes(member) < LOG_BYTES_MAX, "the log is small")
        until(lambda: len({member.hash() for member in members}) == 1, "the members have the same history")
        self.assertEqual({labels for member in members for labels in member.compactions()}, {("disk", "recent")})
        kept_bytes = (members[0].revision() - members[0].compacted_revision()) * VALUE_BYTES
        self.assertGreater(kept_bytes, size // 4, "the history must get the space that the log has freed")
        self.assertIn("enlarge the volume", members[0].wait_for_finding("retention_cut")["advice"])

    def test_writes_through_followers_do_not_fill_a_small_leader(self) -> None:
        size = 128 * MIB
        leader, *followers = members = [self.member_on_volume(size), self.member(), self.member()]
        self.start_cluster(members)
        elect(leader, members)

        expected = write_burst(followers, 2 * size)
        self.assertTrue(leader.is_leader(), "writes would not wait for the disk of a follower")
        for member in members:
            self.assert_values(member.values(), expected)
            self.assert_never_full(member)
        self.assertEqual(set(leader.compactions()), {("disk", "recent")})

    def test_a_quota_that_fits_protects_a_small_follower(self) -> None:
        size, limit = 128 * MIB, quota(50_000_000)
        *large, _ = members = [self.member(limit), self.member(limit), self.member_on_volume(size, limit)]
        self.start_cluster(members)
        elect(large[0], members)

        expected = write_burst(large, 2 * size)
        for member in members:
            self.assert_values(member.values(), expected)

    def test_a_crowded_follower_deletes_nothing_at_a_restart(self) -> None:
        leader, _, crowded = members = [self.member(), self.member(), self.member_on_volume(400 * MIB)]
        self.start_cluster(members)
        elect(leader, members)
        first, *_ = [leader.put(f"app/{number % 10}", value_of(number, VALUE_BYTES)) for number in range(400)]
        until(lambda: crowded.revision() and crowded.used_bytes() > 400 * VALUE_BYTES, "the follower has all values")
        with (crowded.data_dir / "other").open("wb") as other:
            os.posix_fallocate(other.fileno(), 0, free_bytes(crowded.data_dir) - 20 * MIB)

        self.assertEqual(crowded.stop(), 0)
        crowded.run()
        # Each change of the metric proves a further check of the limits.
        for _ in range(3):
            before = until(lambda: crowded.expendable_bytes("disk"), "the metric exists", tolerate=AssertionError)
            crowded.put("app/0", bytes(VALUE_BYTES))
            until(lambda before=before: crowded.expendable_bytes("disk") != before, "the history has grown")
        for member in members:
            self.assertEqual(member.compacted_revision(), 0)
            self.assert_values(member.values(first), {"app/0": value_of(0, VALUE_BYTES)})
            self.assertEqual(member.compactions(), {})


class FullVolumes(VolumeScenario):
    def test_a_member_names_the_space_that_its_snapshot_lacks(self) -> None:
        size, flags = 48 * MIB, ("--wal-segment-bytes=1MiB", "--compact-before-full=false")
        leader, _, small = members = [self.member(*flags), self.member(*flags), self.member_on_volume(size, *flags)]
        self.start_cluster(members)
        elect(leader, members)
        expected = {f"app/{number}": value_of(number, VALUE_BYTES) for number in range(250)}
        leader.put_all(expected)
        self.assert_values(small.values(), expected)
        self.assertEqual(small.stop(), 0)
        # The leader keeps at most twice the size of its data in the log.
        for _ in range(4):
            leader.put_all(expected)
            leader.call("kv/compaction", revision=leader.revision(), physical=True)
        for member in members[:2]:
            until(lambda member=member: log_bytes(member) < 70 * MIB, "the log is purged")
        small.start()

        missing = until(lambda: small.metric("revgate_disk_missing_bytes"), "bytes are missing", tolerate=RequestFailed)
        self.assertEqual(small.metric(re.escape('revgate_disk_full{file="db"}')), 1)
        finding = leader.wait_for_finding("peer_disk_full")
        self.assertIn("deletes cannot free it", finding["sentence"])
        self.assertIn("a snapshot of the leader needs", finding["evidence"][0])
        self.assertRegex(finding["evidence"][1], r"^\d+ bytes are missing$")
        self.assertNotIn("receiving_snapshot", leader.findings())
        self.assertEqual(small.metric("revgate_snapshots_installed_total"), 0)

        subprocess.run(["mount", "-o", f"remount,size={size + int(missing) + MIB}", small.data_dir], check=True)
        until(lambda: small.metric("revgate_snapshots_installed_total"), "the snapshot is installed")
        self.assert_values(small.values(), expected)
        self.assertEqual(small.metric("revgate_disk_missing_bytes"), 0)

    def test_a_limit_that_statvfs_does_not_show_causes_compactions(self) -> None:
        size, member = 24 * MIB, self.member("--wal-segment-bytes=1MiB")
        member.run()
        resource.prlimit(member.child.pid, resource.RLIMIT_FSIZE, (size, size))
        expected = {}
        for number in range(3 * size // VALUE_BYTES):
            key = f"app/{number % 10}"
            expected[key] = value_of(number, VALUE_BYTES)
            member.put(key, expected[key])
        self.assert_values(member.values(), expected)
        self.assertEqual(set(member.compactions()), {("disk", "recent")})

    def test_the_forecast_names_a_disk_that_is_smaller_than_the_quota(self) -> None:
        member, numbers = self.member_on_volume(200 * MIB), itertools.count()
        member.run()

        def forecast() -> Json | None:
            member.put(f"app/{next(numbers)}", bytes(VALUE_BYTES))
            return member.findings().get("store_filling")

        finding = until(forecast, "doctor has a forecast", COMMAND_POLL_SECONDS)
        self.assertIn("the disk is full in", finding["sentence"])


class LateVolumes(VolumeScenario):
    def attach(self, members: list[Member]) -> None:
        for member in members:
            (volume := member.data_dir.with_suffix(".volume")).mkdir(0o700, exist_ok=True)
            self.mount(member.data_dir, "--bind", volume)

    def reboot(self, members: list[Member], late: list[Member]) -> None:
        for member in members:
            member.stop()
            member.log.write_text("")
        for member in late:
            unmount(member.data_dir)
        for member in members:
            member.start()

    def cluster_after_a_boot_without_volumes(self) -> list[Member]:
        """Returns members that serve an empty store. Their volumes have `DATA`."""
        members = [self.member(election_seconds=1) for _ in range(3)]
        self.attach(members)
        self.start_cluster(members)
        until(lambda: members[0].txn(*(put_op(*pair) for pair in DATA.items())), "the keys are written")
        self.wait_for_values(members, DATA)
        self.reboot(members, late=members)
        self.wait_for_values(members, {})
        return members

    def wait_for_values(self, members: list[Member], values: dict[str, bytes]) -> None:
        for member in members:
            until(lambda member=member: member.values() == values, f"{member.name} serves {values}")

    def assert_two_late_members_wait(self, members: list[Member], report: str) -> None:
        self.wait_for_values(members, DATA)
        self.reboot(members, late := members[1:])
        for member in late:
            until(lambda member=member: accepts_write(member) or report in member.log_text(), f"{member.name} waits")
            self.assertIn(report, member.log_text())
            self.assertFalse(accepts_write(member))
        self.attach(late)
        self.wait_for_values(members, DATA)

    def test_empty_stores_that_were_covered_while_running_form_no_quorum(self) -> None:
        members = self.cluster_after_a_boot_without_volumes()
        self.attach(members)
        self.assert_two_late_members_wait(members, "this member waits for its volume")

    def test_empty_stores_that_were_covered_while_stopped_form_no_quorum(self) -> None:
        members = self.cluster_after_a_boot_without_volumes()
        for member in members:
            member.stop()
        self.attach(members)
        start_all(members)
        self.assert_two_late_members_wait(members, "this member waits: its store is empty")
