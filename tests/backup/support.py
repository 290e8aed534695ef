"""The base classes of the scenarios, which give each test a directory and stop its members."""

import contextlib
import datetime
import glob
import itertools
import subprocess
import tempfile
import unittest
from pathlib import Path

from kit.bucket import BUCKET, Minio, Proxy, s3_environment
from kit.client import until
from store import COMMAND_POLL_SECONDS, Backup, Member, Pair

SHORT_RETENTION = "--backup-retention=1s"


def run(*command: object, data: bytes | None = None) -> bytes:
    return subprocess.run(list(map(str, command)), input=data, check=True, capture_output=True).stdout


def moment(distance_seconds: float = 0) -> str:
    """Returns a time for `--at` that is after all earlier changes, and before all later ones, by a distance."""

    def now() -> str:
        return datetime.datetime.now(datetime.UTC).isoformat(timespec="milliseconds")

    def after(time: str) -> str:
        limit = datetime.datetime.fromisoformat(time) + datetime.timedelta(seconds=distance_seconds)
        until(lambda: datetime.datetime.fromisoformat(now()) > limit, "the distance has passed")
        return now()

    time = after(now())
    after(time)
    return time


def files_in(directory: Path) -> list[Path]:
    return [path for path in directory.rglob("*") if path.is_file()]


class Scenario(unittest.TestCase):
    def setUp(self) -> None:
        self.work = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.serials = itertools.count()
        self.folder = self.work / "backup"
        self.folder.mkdir()
        self.backup = Backup(self.folder.as_uri())

    def new_path(self) -> Path:
        return self.work / f"data-{next(self.serials)}"

    def new_identity(self) -> tuple[Path, str]:
        identity = self.new_path()
        run("age-keygen", "-o", identity)
        return identity, run("age-keygen", "-y", identity).decode().strip()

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

    def outlast_retention(self, member: Member) -> None:
        """Writes until a member with a short retention has deleted a snapshot that is newer than this call."""

        def oldest_snapshot() -> int:
            member.upload("filler")
            revisions = (int(path.name.split("-")[1]) for path in self.objects("snapshots", member.timeline()))
            return min(revisions, default=0)

        first = member.upload("filler")
        until(lambda: oldest_snapshot() >= first, "the earlier snapshots are deleted", COMMAND_POLL_SECONDS)
        # The second delete proves that the first pass of the retention has ended.
        second = oldest_snapshot()
        until(lambda: oldest_snapshot() > second, "another snapshot is deleted", COMMAND_POLL_SECONDS)

    def restored_pairs(self, *flags: object) -> dict[str, Pair]:
        with self.backup.restored(self.new_path(), *flags) as member:
            return member.pairs()

    def refused_restore(self, *flags: object) -> str:
        """Returns the error of a restore, which must leave no data behind."""
        target = self.new_path()
        done = self.backup.command("restore", "--data-dir", target, *flags, status=None)
        self.assertIn(done.returncode, (1, 2), done.stdout + done.stderr)
        self.assertEqual(files_in(target), [])
        return done.stderr

    def objects(self, kind: str, timeline: str = "*") -> list[Path]:
        # Unlike `Path.glob`, this function allows the retention to delete a folder during the search.
        names = glob.glob(f"{timeline}/{kind}/*", root_dir=self.folder, include_hidden=True)
        # The file of an upload, NAME#NUMBER, still exists for a moment after its object has appeared.
        return sorted(self.folder / name for name in names if "#" not in name)


class BucketScenario(Scenario):
    """Keeps the backup in MinIO, behind a proxy."""

    @classmethod
    def setUpClass(cls) -> None:
        work = Path(cls.enterClassContext(tempfile.TemporaryDirectory()))
        cls.minio = cls.enterClassContext(contextlib.closing(Minio(work / "minio")))
        cls.minio.start_with_bucket()

    def setUp(self) -> None:
        super().setUp()
        self.proxy = self.enterContext(contextlib.closing(Proxy(self.minio)))
        self.backup = Backup(f"s3://{BUCKET}/{self.id()}", s3_environment(self.proxy.port))

    def objects(self, kind: str, timeline: str = "*") -> list[Path]:
        return [path for path in map(Path, self.minio.paths(self.id())) if path.match(f"{timeline}/{kind}/*")]
