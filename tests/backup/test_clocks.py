"""Tests members whose wall clocks are wrong by hours, or by seconds."""

import contextlib
import re
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from pathlib import Path

from kit.client import until
from kit.launcher import form_cluster
from store import Member, leader_of, revgate
from support import Scenario, moment, run


def shifted_by(clock: Path) -> dict[str, str]:
    """Returns the variables that shift the wall clock by the offset in a file."""
    return {
        # The program faketime does not pass signals on, so the member loads its library directly.
        "LD_PRELOAD": run("faketime", "-m", "-f", "+0", "printenv", "LD_PRELOAD").decode().strip(),
        "FAKETIME_TIMESTAMP_FILE": str(clock),
        "FAKETIME_NO_CACHE": "1",
        # The times of the files are the clock of the backup, which stays right.
        "NO_FAKE_STAT": "1",
        "FAKETIME_DONT_FAKE_MONOTONIC": "1",
    }


def write_offset(clock: Path, offset: str) -> None:
    staged = Path(f"{clock}.new")
    staged.write_text(offset)
    staged.replace(clock)


class SmallErrors(Scenario):
    def shifted(self, offset: str, *flags: str) -> tuple[Member, Path]:
        member = self.enterContext(contextlib.closing(Member(self.new_path(), *flags, election_seconds=2)))
        clock = self.new_path()
        write_offset(clock, offset)
        member.env |= shifted_by(clock)
        self.addCleanup(member.stop)
        return member, clock

    def test_clocks_that_differ_by_seconds_cost_a_stated_precision(self) -> None:
        def leads(member: Member) -> dict[str, str]:
            metrics = member.request("GET", "/metrics").decode()
            return dict(re.findall(r'^revgate_clock_lead_seconds\{clock="(data.*)"\} (.*)', metrics, re.MULTILINE))

        members = [self.shifted(offset, f"--backup-url={self.backup.url}")[0] for offset in ("+0", "+20", "-20")]
        form_cluster(members)
        for member in members:
            member.start()
        until(lambda: all(len(leads(member)) == 2 for member in members), "the members have compared their clocks")
        self.assertAlmostEqual(float(leads(members[1])[members[2].name]), 40, delta=3)
        until(lambda: leader_of(members).upload("key", "good"), "the key is uploaded")
        # The members follow the median only to within a second.
        leader, time = leader_of(members), moment(distance_seconds=2)
        leader.upload("key", "bad")
        for source in ([], ["--from", self.backup.url]):
            # Each command has the clock of its member, for which the time may lie in the future.
            for member in members:
                done = member.cli("export", "key", "--at", time, *source)
                self.assertIn("good", done.stdout)
                self.assertRegex(done.stderr, r"precise to within [2-4]\d s")
        for seconds, refusal in ((60, "whole only until .* use --revision"), (3600, "in the future")):
            future = (datetime.now(UTC) + timedelta(seconds=seconds)).isoformat()
            done = revgate("export", "key", "--at", future, "--from", self.backup.url, status=2)
            self.assertRegex(done.stderr, refusal)

    def test_a_suspend_and_a_step_end_no_undo(self) -> None:
        member, clock = self.shifted("+0")
        member.run().put("key", "good")
        time = moment(distance_seconds=1)
        write_offset(clock, "+8h")
        member.put("key", "bad")
        self.assertIn("good", member.cli("export", "key", "--at", time).stdout)
        self.assertIn("the clock jumped", member.cli("revert", "key", "--at", "-10m", "--yes").stderr)
        self.assertEqual(member.values(), {"key": "good"})
        # For a machine that has not slept, the clock of the member is wrong.
        late = moment(distance_seconds=1)
        done = revgate("export", "key", "--at", late, "--endpoint", member.url, status=2)
        self.assertRegex(done.stderr, "has jumped.* a revision from 2 on")
        write_offset(clock, f"+{8 * 3600 - 30}")
        member.put("key", "stepped")
        self.assertIn("good", member.cli("export", "key", "--at", time).stdout)
        self.assertIn("good", member.cli("export", "key", "--at", "-10m").stdout)


class Clocks(Scenario):
    def setUp(self) -> None:
        super().setUp()
        self.clock = self.work / "clock"
        self.set_clock("+0")
        self.store = self.member()
        self.store.env |= shifted_by(self.clock)
        # After a kill, the library would leave its shared memory behind.
        self.addCleanup(self.store.stop)
        self.store.run()
        self.backup.wait_for(1)
        self.store.upload("first")

    def set_clock(self, offset: str) -> None:
        write_offset(self.clock, offset)

    def restart_with_clock(self, offset: str) -> None:
        self.store.stop()
        self.set_clock(offset)
        self.store.run()

    def test_a_clock_ahead_deletes_nothing(self) -> None:
        objects, revision = set(self.objects("*")), self.store.revision()
        # Each start replaces the snapshot, and makes the previous one look older than the retention.
        for days in (30, 60, 90):
            known = set(self.objects("snapshots"))
            self.restart_with_clock(f"+{days}d")
            until(lambda known=known: set(self.objects("snapshots")) - known, "a new snapshot is uploaded")
            self.store.upload(f"ahead/{days}")
        self.store.stop()
        self.assertLessEqual(objects, set(self.objects("*")))
        self.assertEqual(list(self.restored_pairs("--revision", revision)), ["first"])

    def check_other_times(self, change_clock: Callable[[str], None]) -> tuple[int, str]:
        """Writes once with a wrong clock, and checks the times before and after. Returns its revision and true time."""
        early = moment()
        self.store.upload("before")
        change_clock("+1h")
        wrong, time = self.store.upload("wrong"), moment()
        change_clock("+0")
        corrected, late = self.store.upload("key", "corrected"), moment()
        self.store.upload("key", "last")
        self.assertEqual(list(self.restored_pairs("--at", early)), ["first"])
        self.assertEqual(self.restored_pairs("--at", late), self.store.pairs(corrected))
        self.assertIn("corrected", self.store.cli("export", "key", "--at", late).stdout)
        return wrong, time

    def check_names_revisions(self, error: str, wrong: int) -> None:
        named = re.search(r"clock.* from (\d+) to (\d+)", error)
        self.assertTrue(named and wrong - 1 <= int(named[1]) <= wrong <= int(named[2]) <= wrong + 1, error)
        assert named
        self.assertEqual(self.restored_pairs("--revision", named[1]), self.store.pairs(int(named[1])))

    def test_a_jump_of_the_clock_selects_no_wrong_state(self) -> None:
        wrong, time = self.check_other_times(self.set_clock)
        # The monotonic clock may have bridged the jump.
        done = self.backup.command("restore", "--at", time, "--data-dir", self.new_path(), status=None)
        if done.returncode:
            self.check_names_revisions(done.stderr, wrong)
        else:
            self.assertIn(f"restored revision {wrong},", done.stdout)

    def test_a_start_with_a_wrong_clock_spoils_only_the_times_around_it(self) -> None:
        wrong, time = self.check_other_times(self.restart_with_clock)
        self.check_names_revisions(self.refused_restore("--at", time), wrong)
        self.check_names_revisions(self.store.cli("export", "wrong", "--at", time, status=2).stderr, wrong)
