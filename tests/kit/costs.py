"""Counts the work of a member that does not depend on the speed of the machine.

Needs `cc`, and a program that is linked dynamically against glibc.
"""

import contextlib
import re
import struct
import subprocess
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import NamedTuple

from kit.launcher import Member

COUNTERS = struct.Struct("3q")


class Costs(NamedTuple):
    allocations: float
    allocated_bytes: float
    clock_reads: float
    context_switches: float


class CountedMember(Member):
    """A member that runs with counter.c."""

    def __init__(self, program: str, work: Path) -> None:
        super().__init__([program, "serve"], work / "data")
        library, self.counts = work / "counter.so", work / "counts"
        source = Path(__file__).with_name("counter.c")
        subprocess.run(["cc", "-O2", "-shared", "-fPIC", source, "-o", library], check=True)
        self.counts.write_bytes(bytes(COUNTERS.size))
        self.env |= {"LD_PRELOAD": str(library), "COUNTS": str(self.counts)}

    def totals(self) -> Costs:
        assert self.child
        switches = 0
        for status in Path(f"/proc/{self.child.pid}/task").glob("*/status"):
            # A thread can end meanwhile.
            with contextlib.suppress(OSError):
                switches += sum(map(int, re.findall(r"ctxt_switches:\s+(\d+)", status.read_text())))
        allocations, allocated_bytes, clock_reads = COUNTERS.unpack(self.counts.read_bytes())
        return Costs(allocations, allocated_bytes, clock_reads, switches)

    def costs_of(self, load: Callable[[], float]) -> Costs:
        """Returns the costs for each request of a load, which returns their number."""
        before, requests = self.totals(), load()
        return Costs(*((end - start) / requests for start, end in zip(before, self.totals(), strict=True)))


@contextlib.contextmanager
def counted_member(program: str) -> Iterator[CountedMember]:
    with tempfile.TemporaryDirectory() as work, contextlib.closing(CountedMember(program, Path(work))) as member:
        yield member.run()
