"""Tests the options of `restore`, `verify`, `log` and `revert` that select or check a state of the backup."""

import json
import re

from kit.client import until
from kit.launcher import form_cluster
from store import COMMAND_POLL_SECONDS
from support import Scenario


class Commands(Scenario):
    def test_the_printed_options_select_the_same_state_while_leases_are_granted(self) -> None:
        member = self.started()
        member.call("lease/grant", ID=1, TTL=3600)
        revision = self.save(member, "key")
        first, second = self.member(), self.member()
        form_cluster([first, second])
        printed = self.backup.command("restore", f"--name={first.name}", *first.identity()).stdout
        options = re.search(r"--timeline \S+ --revision \d+( --state [\d.]*\d)?", printed)
        self.assertTrue(options, printed)
        member.call("lease/grant", ID=2, TTL=3600)
        self.save(member, "later")
        member.stop()
        with self.backup.restored(self.new_path(), "--revision", revision) as by_revision:
            self.assertIn(("lease", 2), by_revision.facts())
        self.backup.command("restore", f"--name={second.name}", *second.identity(), *options[0].split())
        first.start()
        second.run()
        first.wait_ready(first.is_ready)
        self.assertEqual([first.facts(), second.facts()], [{("lease", 1)}] * 2)
        self.assertEqual((second.revision(), second.pairs()), (first.revision(), first.pairs()))

    def test_verify_rebuilds_the_newest_state_and_compares_its_digest(self) -> None:
        member = self.started()
        revision = self.save(member, "key")
        member.stop()
        restored = json.loads(self.backup.command("verify", "--restore", "--json").stdout)["restored"]
        self.assertEqual((restored["revision"], restored["digest_revision"]), (revision, revision))
        self.objects("changes")[-1].unlink()
        self.backup.command("verify", "--restore", status=1)

    def test_max_age_accepts_an_idle_store_and_rejects_a_stopped_one(self) -> None:
        member = self.started()
        self.save(member, "key")

        def exits_with(status: int) -> bool:
            return self.backup.command("verify", "--max-age=1ms", status=None).returncode == status

        until(lambda: exits_with(0), "the idle store proves its backup", COMMAND_POLL_SECONDS)
        member.stop()
        until(lambda: exits_with(1), "the backup is too old", COMMAND_POLL_SECONDS)
        self.assertIn("too old", self.backup.command("verify", "--max-age=1ms", status=1).stdout)
        self.backup.command("verify", "--max-age=1d")

    def test_log_reads_the_backup_after_a_compaction(self) -> None:
        member = self.started()
        first = member.put("app/name", "shop")
        member.put("app/name", "wrong")
        member.cli("del", "app/name")
        self.save(member, "other")
        variants = [(), ("--json",), ("--since", first), ("--since", "1h")]
        logs = [member.cli("log", "app/", *flags).stdout for flags in variants]
        self.assertEqual([len(log.splitlines()) for log in logs], [3, 3, 2, 3])
        member.compact_all()
        member.cli("log", "app/", "--since", first, status=2)
        for flags, log in zip(variants, logs, strict=True):
            self.assertEqual(member.cli("log", "app/", "--from", self.backup.url, *flags).stdout, log)

    def test_reverts_several_folders_in_one_plan(self) -> None:
        member, keys = self.started(), ("a/key", "a/inner/key", "b/key", "c/key")
        for key in keys:
            target = member.put(key, "old")
        self.backup.wait_for(target)
        expected = member.values() | {"c/key": "new"}
        for source in ((), ("--from", self.backup.url)):
            for folders in (("b/", "a/"), ("a/inner/", "b/", "a/", "b/", "a/key")):
                with self.subTest(source=source, folders=folders):
                    for key in (*keys, "a/inner/extra"):
                        member.put(key, "new")
                    plan = member.cli("revert", *folders, "--revision", target, "--yes", *source).stdout
                    self.assertIn("3 to update, 1 to delete", plan)
                    self.assertEqual(member.values(), expected)
