"""Causes each advice to restore, follows it literally, and checks the data: on one member, and on three."""

import contextlib
import json
import re
import shutil
from pathlib import Path

from kit.client import Json, until
from kit.launcher import form_cluster, start_all
from store import COMMAND_POLL_SECONDS, Backup, Member, Unavailable, leader_of, revgate
from support import Scenario, moment

ELECTION_SECONDS = 2


class Advice(Scenario):
    """The scenarios of both subclasses. The module deletes this name, so that they run only there."""

    size = 0

    def setUp(self) -> None:
        super().setUp()
        flag = f"--backup-url={self.backup.url}"
        members = (Member(self.new_path(), flag, election_seconds=ELECTION_SECONDS) for _ in range(self.size))
        self.members = [self.enterContext(contextlib.closing(member)) for member in members]
        form_cluster(self.members)

    def stop(self) -> None:
        leader = leader_of(self.members)
        for member in sorted(self.members, key=lambda member: member is leader):
            member.stop()

    def write(self, key: str) -> int:
        return until(lambda: leader_of(self.members).upload(key), f"{key} is uploaded")

    def keys(self) -> list[str]:
        [keys] = {tuple(member.pairs()) for member in self.members}
        return list(keys)

    def exported(self, *flags: object) -> list[str]:
        lines = revgate("export", "app/", "--from", self.backup.url, *flags).stdout.splitlines()
        return [json.loads(line)["key"] for line in lines]

    def use_dirs(self, dirs: list[Path] | None = None) -> list[Path]:
        """Gives the members other data directories, or new ones. Returns the former ones."""
        former = [member.data_dir for member in self.members]
        for member, path in zip(self.members, dirs or [self.new_path() for _ in former], strict=True):
            member.data_dir = path
        return former

    def restore(self, member: Member, *flags: object, status: int = 0):
        return self.backup.command("restore", f"--name={member.name}", *member.identity(), *flags, status=status)

    def restore_all(self, *flags: object) -> list[Path]:
        """Restores the first member, and the others as its output says. Returns the former directories."""
        former, (first, *others) = self.use_dirs(), self.members
        output = self.restore(first, *flags).stdout
        for member in others:
            self.restore(member, *re.findall(r"the other members with (.*), and start", output)[0].split())
        start_all(self.members)
        return former

    def backup_findings(self) -> dict[str, Json]:
        done = leader_of(self.members).cli("doctor", "--json", status=None)
        if done.returncode not in (0, 1):
            raise Unavailable(done.stderr)
        findings = (finding for report in json.loads(done.stdout)["members"] for finding in report["findings"])
        return {finding["code"]: finding for finding in findings if finding["code"].startswith("backup_")}

    def advice(self, code: str) -> str:
        finding = until(lambda: self.backup_findings().get(code), f"doctor reports {code}", COMMAND_POLL_SECONDS)
        self.assertNotRegex(finding["advice"], "(?i)delete|remove")
        return str(finding["advice"])

    def check_healthy(self, keys: list[str], *flags: object) -> None:
        self.write("app/z")
        self.assertEqual((self.keys(), self.exported(*flags)), ([*keys, "app/z"], [*keys, "app/z"]))
        self.backup.command("verify", "--restore", *flags)
        until(lambda: not self.backup_findings(), "doctor has no finding on the backup", COMMAND_POLL_SECONDS)

    def follow_backup_ahead(self, identity: Path | None = None) -> None:
        [command] = re.findall("`revgate (.*?)`", self.advice("backup_ahead"))
        self.assertTrue(any(command in member.log_text() for member in self.members), "the log names the restore")
        self.stop()
        self.use_dirs()
        for member in self.members:
            words = [{"DIR": member.data_dir, "FILE": identity}.get(word, word) for word in command.split()]
            revgate(*words, f"--name={member.name}", *member.identity()[1:])
        start_all(self.members)

    def first_timeline(self) -> str:
        return str(self.backup.timelines()[0]["timeline"])

    def test_a_store_that_has_started_empty_names_its_restore(self) -> None:
        identity, recipient = self.new_identity()
        for member in self.members:
            member.command.append(f"--backup-recipient={recipient}")
        start_all(self.members)
        self.write("app/a")
        for member in self.members:
            member.kill()
        self.use_dirs()
        start_all(self.members)
        self.write("app/written-to-the-empty-store")
        other_key = ("--identity", self.new_identity()[0])
        error = self.refused_restore("--timeline", self.first_timeline(), *other_key)
        self.assertIn("give --identity once for each key", error)
        self.assertEqual(self.exported("--timeline", self.first_timeline(), *other_key, "-i", identity), ["app/a"])
        self.follow_backup_ahead(identity)
        self.check_healthy(["app/a"], "--identity", identity)

    def test_a_store_behind_its_backup_names_its_restore(self) -> None:
        start_all(self.members)
        self.write("app/a")
        self.stop()
        copies = [shutil.copytree(member.data_dir, self.new_path()) for member in self.members]
        start_all(self.members)
        self.write("app/b")
        self.stop()
        self.use_dirs(copies)
        start_all(self.members)
        self.advice("backup_ahead")
        self.assertIn("--timeline", self.refused_restore())
        self.follow_backup_ahead()
        self.check_healthy(["app/a", "app/b"])

    def test_an_abandoned_restore_blocks_nothing_and_keeps_its_changes(self) -> None:
        start_all(self.members)
        early = self.write("app/a")
        self.write("app/b")
        self.stop()
        kept = self.restore_all("--revision", early)
        self.write("app/restored")
        time = moment()
        self.write("app/restored-later")
        self.stop()
        self.use_dirs(kept)
        start_all(self.members)
        self.write("app/c")
        self.assertEqual(self.exported(), ["app/a", "app/b", "app/c"])
        self.backup.command("verify", "--restore")
        # Both timelines have a state at this time.
        timelines = re.findall(r"^  timeline (\S+),", self.refused_restore("--at", time), re.MULTILINE)
        states = [self.exported("--at", time, "--timeline", timeline) for timeline in timelines]
        self.assertEqual(states, [["app/a", "app/b"], ["app/a", "app/restored"]])
        self.follow_backup_ahead()
        self.check_healthy(["app/a", "app/restored", "app/restored-later"])

    def test_another_url_ends_the_refusals_that_a_second_cluster_causes(self) -> None:
        start_all(self.members)
        self.write("app/a")
        self.member().run().upload("app/second")
        self.assertIn("its own URL", self.advice("backup_shared"))
        self.stop()
        shared, self.backup = f"--backup-url={self.backup.url}", Backup(self.new_path().as_uri())
        for member in self.members:
            member.command[member.command.index(shared)] = f"--backup-url={self.backup.url}"
        start_all(self.members)
        self.check_healthy(["app/a"])

    def test_a_lost_cluster_is_restored_by_the_timeline_that_the_refusal_names(self) -> None:
        start_all(self.members)
        self.write("app/a")
        for member in self.members:
            member.kill()
        drill = self.member()
        self.backup.command("restore", *drill.identity(), "--timeline", self.first_timeline())
        drill.run().upload("app/drill")
        drill.stop()
        self.use_dirs()
        error = self.restore(self.members[0], status=1).stderr
        self.restore_all("--timeline", re.findall(r"^  timeline (\S+),", error, re.MULTILINE)[0])
        self.check_healthy(["app/a"])

    def test_each_refusal_names_options_that_work(self) -> None:
        def advised(*flags: object) -> list[str]:
            return re.findall(r"use (--revision \d+)", self.refused_restore(*flags))[0].split()

        start_all(self.members)
        self.write("app/a")
        time = moment()
        self.write("app/b")
        self.write("app/c")
        leader = leader_of(self.members)
        leader.compact_all()
        self.assertIn("--from URL", leader.cli("export", "app/", "--at", time, status=2).stderr)
        self.assertEqual(self.exported("--at", time), ["app/a"])
        self.stop()
        [timeline] = self.backup.timelines()
        self.assertEqual(self.exported(*advised("--at", moment())), ["app/a", "app/b", "app/c"])

        named = ("--timeline", timeline["timeline"])
        snapshot = int(self.objects("snapshots")[-1].name.split("-")[0])
        state = ("--revision", timeline["ranges"][-1]["last_revision"], "--state", f"{snapshot}.{snapshot}.1.9")
        self.assertIn("restore all members again", self.refused_restore(*named, *state))
        marker = min(self.folder.glob("markers/*.json"))
        content = marker.read_bytes()
        marker.write_bytes(b"damaged")
        self.assertIn("with --timeline, and without --at", self.refused_restore("--at", time))
        self.assertEqual(self.exported(*named), ["app/a", "app/b", "app/c"])
        marker.write_bytes(content)

        for path in self.objects("*"):
            if int(path.name.split("-")[1]) == timeline["ranges"][-1]["last_revision"]:
                path.write_bytes(b"damaged")
        self.restore_all(*advised())
        self.assertEqual(self.keys(), ["app/a", "app/b"])


class AdviceForOne(Advice):
    size = 1


class AdviceForThree(Advice):
    size = 3


del Advice
