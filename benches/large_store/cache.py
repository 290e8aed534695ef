"""Keeps a tenth of one server's data file in the page cache, without affecting other files or processes."""

import contextlib
import ctypes
import errno
import mmap
import os
import re
from collections.abc import Iterator
from pathlib import Path

CACHED_SHARE = 0.1
EVICTION_SLICES = 64
SYS_PROCESS_MADVISE, MADV_PAGEOUT = 440, 21
LIBC = ctypes.CDLL(None, use_errno=True)


def check(result: int, function: str) -> None:
    if result < 0:
        raise OSError(ctypes.get_errno(), f"{function}: {os.strerror(ctypes.get_errno())}")


def cached_share(path: Path) -> float:
    # ctypes takes the address only of a writable map.
    with path.open("rb") as file, mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_COPY) as mapped:
        pages = ctypes.create_string_buffer(-(-len(mapped) // mmap.PAGESIZE))
        address = ctypes.addressof(ctypes.c_char.from_buffer(mapped))
        check(LIBC.mincore(ctypes.c_void_p(address), ctypes.c_size_t(len(mapped)), pages), "mincore")
    return pages.raw.count(1) / len(pages)


def evict(path: Path, offset: int = 0, length: int = 0) -> None:
    """Evicts clean pages that no process has mapped, by default from the whole file."""
    with path.open("rb") as file:
        os.posix_fadvise(file.fileno(), offset, length, os.POSIX_FADV_DONTNEED)


class Cgroup:
    """A memory cgroup below that of this process, so that all limits of this process still apply."""

    def __init__(self) -> None:
        own = dict(line.split(":", 2)[1:] for line in Path("/proc/self/cgroup").read_text().splitlines())
        is_v1 = "memory" in own
        parent = f"/sys/fs/cgroup/memory{own['memory']}" if is_v1 else f"/sys/fs/cgroup{own.get('', '')}"
        self.path = Path(parent, f"large-store-{os.getpid()}")
        self.limit = self.path / ("memory.limit_in_bytes" if is_v1 else "memory.max")
        self.usage = self.path / ("memory.usage_in_bytes" if is_v1 else "memory.current")

    def wrap(self, command: list[str]) -> list[str]:
        return ["sh", "-c", 'echo $$ >"$0" && exec "$@"', str(self.path / "cgroup.procs"), *command]

    def trim(self, path: Path) -> None:
        """Sets the limit anew, because it also covers the heap, whose size changes."""
        [cached] = re.findall(r"^(?:cache|file) (\d+)", (self.path / "memory.stat").read_text(), re.MULTILINE)
        other = max(0, int(self.usage.read_text()) - int(cached))
        try:
            self.limit.write_text(str(other + round(path.stat().st_size * CACHED_SHARE)))
        except OSError as error:
            # The kernel cannot reclaim pages while it reads them. The next call tries again.
            if error.errno != errno.EBUSY:
                raise


@contextlib.contextmanager
def memory_cgroup() -> Iterator[Cgroup | None]:
    """Yields a new cgroup without a limit, or None if the machine does not allow one."""
    cgroup = Cgroup()
    with contextlib.ExitStack() as stack:
        with contextlib.suppress(OSError):
            cgroup.path.mkdir()
            stack.callback(cgroup.path.rmdir)
        yield cgroup if os.access(cgroup.limit, os.W_OK) else None


class Evictor:
    """A substitute for a cgroup. It needs CAP_SYS_NICE and CPU time, and also evicts pages that are in frequent use."""

    def __init__(self, pid: int) -> None:
        self.pid, self.next_slice = pid, 0

    def trim(self, path: Path) -> None:
        length = -(-path.stat().st_size // (EVICTION_SLICES * mmap.PAGESIZE)) * mmap.PAGESIZE
        for _ in range(EVICTION_SLICES):
            if cached_share(path) <= CACHED_SHARE:
                return
            self.page_out(path, self.next_slice * length, length)
            evict(path, self.next_slice * length, length)
            self.next_slice = (self.next_slice + 1) % EVICTION_SLICES

    def page_out(self, path: Path, offset: int, length: int) -> None:
        """Evicts a range of the file from the maps of the server."""
        pattern = rf"^(\w+)-(\w+) \S+ (\w+) .* {re.escape(str(path.resolve()))}$"
        process = os.pidfd_open(self.pid)
        try:
            for fields in re.findall(pattern, Path(f"/proc/{self.pid}/maps").read_text(), re.MULTILINE):
                start, end, map_offset = (int(text, 16) for text in fields)
                address = start - map_offset + offset
                if (low := max(start, address)) < (high := min(end, address + length)):
                    vector = (ctypes.c_size_t * 2)(low, high - low)
                    result = LIBC.syscall(SYS_PROCESS_MADVISE, process, vector, ctypes.c_size_t(1), MADV_PAGEOUT, 0)
                    check(result, "process_madvise")
        finally:
            os.close(process)
