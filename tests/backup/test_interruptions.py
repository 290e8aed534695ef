"""Tests commands that are killed, or whose requests fail, while they read a backup."""

import contextlib
import json
from pathlib import Path

from kit.bucket import Forwarder
from kit.launcher import WAIT_SECONDS_MAX, Process
from store import REVGATE, Member, revgate
from support import BucketScenario, files_in

# More than the retries of a member.
THROTTLED_REQUESTS = 7


class Interruptions(BucketScenario):
    def setUp(self) -> None:
        super().setUp()
        identity, recipient = self.new_identity()
        self.identity = f"--identity={identity}"
        member = self.started(f"--backup-recipient={recipient}")
        self.revision = self.save(member, "app/key", "secret")
        self.pairs = member.pairs()
        member.stop()
        self.temporary = self.new_path()
        self.temporary.mkdir()
        self.backup.env["TMPDIR"] = str(self.temporary)

    def kill_after_decryption(self, directory: Path, *arguments: str) -> None:
        """Kills a command that has written a snapshot to the directory, and cannot get the changes after it."""
        self.proxy.rule = lambda request, _: (
            request.is_download() and "/changes/" in request.path and request.stay_silent()
        )
        with contextlib.closing(Process([REVGATE, *arguments], self.new_path(), self.backup.env)) as command:
            descriptors = Path(f"/proc/{command.start().child.pid}/fd")

            def has_data(file: Path) -> bool:
                return (
                    file.readlink().is_relative_to(directory.resolve()) and file.is_file() and file.stat().st_size > 0
                )

            command.wait_ready(lambda: any(map(has_data, descriptors.iterdir()))).kill()
        self.proxy.rule = lambda *_: False
        self.assertEqual(files_in(directory) + files_in(self.temporary), [])

    def check_needs_another_restore(self, directory: Path) -> None:
        with contextlib.closing(Member(directory)) as member:
            self.assertNotEqual(member.start().child.wait(WAIT_SECONDS_MAX), 0)
            self.assertIn("a restore into it was interrupted or has failed", member.log_text())
        with self.backup.restored(directory, self.identity) as member:
            self.assertEqual(member.pairs(), self.pairs)

    def test_a_killed_restore_leaves_no_files_and_no_empty_store(self) -> None:
        target = self.new_path()
        self.kill_after_decryption(target, "backup", "restore", self.backup.url, self.identity, f"--data-dir={target}")
        self.check_needs_another_restore(target)

    def test_a_refused_restore_leaves_no_empty_store(self) -> None:
        target = self.new_path()
        self.backup.command("restore", "--data-dir", target, status=1)
        self.check_needs_another_restore(target)

    def test_a_killed_export_leaves_no_files(self) -> None:
        export = ("export", "app/", "--from", self.backup.url, self.identity, f"--revision={self.revision}")
        export += ("--endpoint", self.member().url)
        self.kill_after_decryption(self.temporary, *export)
        self.assertEqual(json.loads(revgate(*export, env=self.backup.env).stdout)["value"], "secret")

    def test_a_restore_outlasts_throttling_cut_bodies_and_silence(self) -> None:
        faults = {
            "list-type=": [Forwarder.cut_response],
            "/snapshots/": [Forwarder.cut_response, lambda request, _: request.stay_silent()],
            "/changes/": [lambda request, _: request.reject(503, "SlowDown", "Slow down")] * THROTTLED_REQUESTS,
        }

        def fail(request: Forwarder, body: bytes) -> bool:
            with contextlib.suppress(IndexError):
                return [queue for part, queue in faults.items() if part in request.path][0].pop(0)(request, body)
            return False

        self.proxy.rule = fail
        self.assertEqual(self.restored_pairs(self.identity), self.pairs)
        self.assertFalse(any(faults.values()), faults)
