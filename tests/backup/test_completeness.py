"""Tests that an incomplete backup or export never counts as complete."""

import json
import subprocess

from store import REVGATE
from support import BucketScenario, Scenario, moment

# More than a pipe and one page of an export hold.
EXPORTED_KEYS = 3000
EXPORTED_VALUE = "x" * 1000


class WholeBackup(BucketScenario):
    def test_revert_refuses_a_time_whose_changes_are_not_uploaded(self) -> None:
        member = self.started()
        uploaded = self.save(member, "app/uploaded")
        self.proxy.rule = lambda request, _: request.command == "PUT" and request.reject(403, "AccessDenied", "Denied")
        member.put("app/waiting")
        time, expected = moment(), member.pairs()
        last = member.put("app/mistake")
        revert = ("revert", "app/", "--yes", "--from", self.backup.url, "--at", time)
        self.assertRegex(member.cli(*revert, status=2).stderr, rf"--revision {uploaded}\b")
        self.assertEqual(member.revision(), last)
        self.assertRegex(self.refused_restore("--at", time), rf"--revision {uploaded}\b")
        self.proxy.rule = lambda *_: False
        self.backup.wait_for(last)
        member.cli(*revert)
        self.assertEqual(member.pairs(), expected)

    def test_restores_a_time_after_the_last_change_of_an_idle_store(self) -> None:
        member = self.started()
        self.save(member, "key")
        self.assertEqual(self.restored_pairs("--at", moment()), member.pairs())

    def test_refuses_a_time_after_the_stop_of_the_store(self) -> None:
        member = self.started()
        last = self.save(member, "key")
        member.stop()
        self.assertRegex(self.refused_restore("--at", moment()), rf"--revision {last}\b")


class WholeExport(Scenario):
    def test_import_deletes_nothing_after_a_truncated_export(self) -> None:
        member, file = self.started(), self.new_path()
        for name in "abc":
            member.put(f"app/{name}")
        export = member.cli("export", "app/").stdout
        last = member.put("app/extra")
        first_line, last_line = export.index("\n"), export.rindex("{")
        for length in (0, first_line, first_line + 1, last_line, len(export) - 2):
            with self.subTest(length=length):
                file.write_text(export[:length])
                member.cli("import", "app/", file, "--delete", "--yes", status=2)
                self.assertEqual(member.revision(), last)
        file.write_text(export[first_line:])
        member.cli("import", "app/", file, "--delete", "--yes", status=2)
        file.write_text(export)
        member.cli("import", "app/", file, "--delete", "--yes")
        self.assertEqual(list(member.pairs()), ["app/a", "app/b", "app/c"])

    def test_refuses_a_time_before_the_backup(self) -> None:
        self.save(self.started(), "key")
        self.assertIn("begins later", self.refused_restore("--at", "-1w"))

    def test_import_refuses_a_failed_export(self) -> None:
        member, file = self.started(), self.new_path()
        file.write_text(json.dumps([{"key": f"app/{n}", "value": EXPORTED_VALUE} for n in range(EXPORTED_KEYS)]))
        member.cli("import", "app/", file, "--yes", "--steps")
        command = [REVGATE, "export", "app/", "--endpoint", member.url]
        with subprocess.Popen(command, env=member.env, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL) as export:
            # The full pipe blocks the export until its revision is compacted.
            first = export.stdout.readline()
            last = member.put("other")
            member.compact_all()
            file.write_bytes(first + export.stdout.read())
        self.assertEqual(export.returncode, 2)
        for flags in (["--delete"], []):
            member.cli("import", "app/", file, "--yes", *flags, status=2)
        self.assertEqual(member.revision(), last)
