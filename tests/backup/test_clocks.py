"""Tests a member whose wall clock is ahead."""

import re
from collections.abc import Callable
from pathlib import Path

from store import until
from support import Scenario, moment, run


class Clocks(Scenario):
    def setUp(self) -> None:
        super().setUp()
        self.clock = self.work / "clock"
        self.set_clock("+0")
        self.store = self.member()
        # The program faketime does not pass signals on, so the member loads its library directly.
        self.store.env |= {
            "LD_PRELOAD": run("faketime", "-m", "-f", "+0", "printenv", "LD_PRELOAD").decode().strip(),
            "FAKETIME_TIMESTAMP_FILE": str(self.clock),
            "FAKETIME_NO_CACHE": "1",
            # The times of the files are the clock of the backup, which stays right.
            "NO_FAKE_STAT": "1",
            "FAKETIME_DONT_FAKE_MONOTONIC": "1",
        }
        # After a kill, the library would leave its shared memory behind.
        self.addCleanup(self.store.stop)
        self.store.run()
        self.backup.wait_for(1)
        self.store.upload("first")

    def set_clock(self, offset: str) -> None:
        staged = Path(f"{self.clock}.new")
        staged.write_text(offset)
        staged.replace(self.clock)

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
