"""Memory limits, with cgroup v1 or v2. As a program, exits with 0 if a limit can be set here."""

import contextlib
import re
import subprocess
import sys
import tempfile
from pathlib import Path

ROOT = Path("/sys/fs/cgroup")


def parent_group() -> Path:
    """Returns the nearest cgroup of this process whose children can have memory limits."""
    paths = dict(line.split(":", 2)[1:] for line in Path("/proc/self/cgroup").read_text().splitlines())
    if "memory" in paths:
        own = ROOT / "memory" / paths["memory"].lstrip("/")
        # A container has its own cgroup at the mount point.
        return own if own.exists() else ROOT / "memory"
    own = ROOT / paths.get("", "").lstrip("/")
    for group in (own, *own.parents):
        if "memory" in (group / "cgroup.subtree_control").read_text().split():
            return group
    raise FileNotFoundError("no cgroup has the memory controller")


class MemoryGroup:
    def __init__(self) -> None:
        self.path = Path(tempfile.mkdtemp(prefix="revgate-test-", dir=parent_group()))
        self.is_v2 = (self.path / "memory.max").exists()

    def set_limit(self, size: int) -> None:
        (self.path / ("memory.max" if self.is_v2 else "memory.limit_in_bytes")).write_text(str(size))
        # Swap would hide an excess.
        if (swap := self.path / ("memory.swap.max" if self.is_v2 else "memory.swappiness")).exists():
            swap.write_text("0")

    def launcher(self) -> list[str]:
        """Returns a prefix that runs a command in this cgroup, without a further process."""
        return ["sh", "-c", 'echo $$ >"$0" && exec "$@"', str(self.path / "cgroup.procs")]

    def kills(self) -> int:
        events = (self.path / ("memory.events" if self.is_v2 else "memory.oom_control")).read_text()
        return int(re.findall(r"^oom_kill (\d+)$", events, re.MULTILINE)[0])

    def close(self) -> None:
        self.path.rmdir()


if __name__ == "__main__":
    try:
        with contextlib.closing(MemoryGroup()) as probe:
            probe.set_limit(64 << 20)
            subprocess.run([*probe.launcher(), "true"], check=True)
    except (OSError, subprocess.CalledProcessError) as error:
        sys.exit(str(error))
