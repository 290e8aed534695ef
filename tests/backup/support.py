"""The base class of the scenarios, which gives each test a directory and stops its members."""

import contextlib
import itertools
import tempfile
import unittest
from pathlib import Path

from store import Backup, Member, Pair


class Scenario(unittest.TestCase):
    def setUp(self) -> None:
        self.work = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.serials = itertools.count()
        self.folder = self.work / "backup"
        self.folder.mkdir()
        self.backup = Backup(self.folder.as_uri())

    def new_path(self) -> Path:
        return self.work / f"data-{next(self.serials)}"

    def member(self, *flags: str) -> Member:
        """Returns a stopped member that uploads to the backup of the test."""
        member = Member(self.new_path(), f"--backup-url={self.backup.url}", *flags, env=self.backup.env)
        return self.enterContext(contextlib.closing(member))

    def started(self, *flags: str) -> Member:
        """Returns a member whose first snapshot is in the backup."""
        member = self.member(*flags).run()
        self.backup.wait_for(1)
        return member

    def save(self, member: Member, key: str, value: str | bytes = "value") -> int:
        """Writes a key, and waits until it is in the backup."""
        revision = member.put(key, value)
        self.backup.wait_for(revision)
        return revision

    def restored_pairs(self, *flags: object) -> dict[str, Pair]:
        with self.backup.restored(self.new_path(), *flags) as member:
            return member.pairs()

    def refused_restore(self, *flags: object) -> str:
        """Returns the error of a restore, which must leave no data behind."""
        target = self.new_path()
        done = self.backup.command("restore", "--data-dir", target, *flags, status=None)
        self.assertIn(done.returncode, (1, 2), done.stdout + done.stderr)
        self.assertEqual([path for path in target.rglob("*") if path.is_file()], [])
        return done.stderr

    def objects(self, kind: str) -> list[Path]:
        # The file of an upload, NAME#NUMBER, still exists for a moment after its object has appeared.
        return sorted(path for path in self.folder.glob(f"*/{kind}/*") if "#" not in path.name)
