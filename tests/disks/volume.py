"""Real file systems on a model of a cloud volume. Needs root, /dev/fuse, losetup, mkfs and cc.

A file system lies on a loop device, and that on volume.c, which counts, delays and records the requests. From the
record, `Volume.cuts` makes the states that a power failure could have left.
"""

import contextlib
import ctypes
import mmap
import os
import random
import shutil
import struct
import subprocess
import tempfile
from collections import Counter
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Self

# Nanoseconds for each request, requests per second, and bytes per second. A flush is free, as without a cache.
SPEEDS = {"free": (0, 0, 0), "3000": (1_000_000, 3_000, 125_000_000), "500": (2_000_000, 500, 60_000_000)}
MKFS_OPTIONS = {"ext4": ["-b4096", "-Elazy_itable_init=0,lazy_journal_init=0"], "xfs": [], "btrfs": []}
COUNTERS = "writes", "written", "reads", "read", "flushes"
CLONE_NEWNS, BLOCK_BYTES = 0x20000, 4_096


def run(*command: str | Path) -> str:
    environment = {name: value for name, value in os.environ.items() if not name.startswith(("ETCD", "REVGATE"))}
    done = subprocess.run(command, capture_output=True, text=True, env=environment)
    assert done.returncode == 0, f"{command}: {done.stdout[-2_000:]}{done.stderr[-2_000:]}"
    return done.stdout.strip()


@contextlib.contextmanager
def workshop() -> Iterator[Path]:
    """Yields a directory for volumes. Their mounts end with this process. Call this before any thread starts."""
    assert ctypes.CDLL(None).unshare(CLONE_NEWNS) == 0, "cannot make a mount namespace"
    run("mount", "--make-rprivate", "/")
    with tempfile.TemporaryDirectory(prefix="volumes-") as directory:
        run("cc", "-O2", "-o", f"{directory}/volume", Path(__file__).with_suffix(".c"))
        yield Path(directory)


class Volume:
    """A mounted file system at `path`. `patches` replace blocks of `image`, which itself never changes."""

    def __init__(
        self,
        root: Path,
        kind: str = "ext4",
        speed: str = "free",
        records: bool = False,
        image: Path | None = None,
        patches: Sequence[tuple[int, bytes]] = (),
    ) -> None:
        self.root, self.kind, self.dir = root, kind, Path(tempfile.mkdtemp(dir=root))
        self.path, self.journal, self.image = self.dir / "mount", self.dir / "journal", image or self.dir / "image"
        file, control = self.dir / "file", self.dir / "control"
        self.path.mkdir()
        if not image:
            run("truncate", "-s8G", self.image)
            run(f"mkfs.{kind}", "-q", *MKFS_OPTIONS[kind], self.image)
        run("truncate", "-s4096", file, control)
        with control.open("r+b") as opened:
            self.control = memoryview(mmap.mmap(opened.fileno(), 0)).cast("q")
        self.control[3] = records
        with contextlib.ExitStack() as undo:
            command, pipe = [root / "volume", self.image, file, control, self.journal], subprocess.PIPE
            model = undo.enter_context(subprocess.Popen(command, stdin=pipe, stdout=pipe, start_new_session=True))
            # The model closes its output when the file is mounted.
            assert model.stdout and not model.stdout.read()
            undo.callback(run, "umount", "-l", file)
            with file.open("r+b", 0) as device_file:
                for offset, data in patches:
                    os.pwrite(device_file.fileno(), data, offset)
            device = run("losetup", "--find", "--show", "--direct-io=on", file)
            try:
                run("mount", "-t", kind, device, self.path)
            finally:
                # This takes effect after the unmount.
                run("losetup", "--detach", device)
            undo.callback(run, "umount", self.path)
            undo.callback(self.set_speed, "free")
            self.unmount = undo.pop_all().close
        self.set_speed(speed)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.unmount()
        shutil.rmtree(self.dir)

    def set_speed(self, speed: str) -> None:
        self.control[0], self.control[1], self.control[2] = SPEEDS[speed]

    def counts(self) -> Counter[str]:
        """Returns the counters, after the file system has written all that it holds."""
        run("sync", "-f", self.path)
        return Counter(dict(zip(COUNTERS, self.control[5:10], strict=True)))

    def position(self) -> int:
        """Returns the number of recorded requests."""
        return self.control[4]

    def _records(self) -> Iterator[tuple[int, bytes]]:
        with self.journal.open("rb") as journal:
            while header := journal.read(16):
                offset, size = struct.unpack("qq", header)
                yield offset, journal.read(size)

    def cuts(self, positions: list[int], chance: random.Random) -> Iterator[Volume]:
        """Ends the volume. Yields one for each position, with all flushed blocks, and none, some or all others."""
        self.unmount()
        cached: list[tuple[int, bytes]] = []
        with self.image.open("r+b", 0) as image:
            for position, (offset, data) in enumerate(self._records()):
                for _ in range(positions.count(position)):
                    share = chance.choice([0, 0, 0.5, 0.5, 0.9, 1])
                    kept = [block for block in cached if chance.random() < share]
                    with Volume(self.root, self.kind, image=self.image, patches=kept) as volume:
                        yield volume
                cached += [(offset + at, data[at : at + BLOCK_BYTES]) for at in range(0, len(data), BLOCK_BYTES)]
                # A record without data is a flush.
                if not data:
                    for at, block in cached:
                        os.pwrite(image.fileno(), block, at)
                    cached = []
