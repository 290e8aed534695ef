"""Finds the bytes in use in a data file and in a log segment. See docs/internals/storage.md for the formats."""

import itertools
import re
import struct
from collections.abc import Iterator
from dataclasses import dataclass, field

PAGE = 4096
PAGE_HEADER = 16
ELEMENT = 16
BUCKET_HEADER = 16
META = struct.Struct("<IIIIQQQQQQ")
BRANCH, LEAF = 1, 2
BUCKET_FLAG = 1
NO_FREELIST = 2**64 - 1
ENTRY_RECORD, STAMPS_RECORD = 2, 7
SECTOR, STAMP = 512, 8
# The envelope of a purge record, up to its index.
PURGE_RECORD = re.compile(rb"\x08\x05\x10[\x80-\xff]*.\x1a.\x08([\x80-\xff]*.)", re.DOTALL)
# A key of the clients, and the serial number of its value.
WRITE = re.compile(rb"(?:cold|hot)/\d/\d\x12[\x80-\xff]?.(\d+):", re.DOTALL)


class Unreadable(Exception):
    """The structure of a file is invalid."""


@dataclass(frozen=True)
class Region:
    label: str
    start: int
    end: int
    # Identifies the record in each run of a seed, wherever it is stored.
    name: str = field(default="", compare=False)


def fnv1a(data: bytes) -> int:
    digest = 0xCBF29CE484222325
    for byte in data:
        digest = ((digest ^ byte) * 0x100000001B3) % 2**64
    return digest


class DataFile:
    """The regions and records of the current commit."""

    def __init__(self, content: bytes) -> None:
        self.regions: list[Region] = []
        self.records: dict[str, dict[bytes, bytes]] = {}
        self._content = content
        self._visited: set[int] = set()
        try:
            self._read_commit()
        except (struct.error, OverflowError) as error:
            raise Unreadable(str(error)) from error

    def revision(self) -> int:
        return max((int.from_bytes(key[:8]) for key in self.records.get("key", {})), default=1)

    def _read_commit(self) -> None:
        commits = []
        for start in (PAGE_HEADER, PAGE + PAGE_HEADER):
            *_, root, _, freelist, _, transaction, checksum = META.unpack_from(self._content, start)
            if checksum == fnv1a(self._content[start : start + META.size - 8]):
                commits.append((transaction, start, root, freelist))
        if not commits:
            raise Unreadable("no valid meta page")
        _, start, root, freelist = max(commits)
        self._add("meta page", start, META.size)
        if freelist != NO_FREELIST:
            (count,) = struct.unpack_from("<H", self._content, freelist * PAGE + 10)
            self._add("free list", freelist * PAGE, PAGE_HEADER + 8 * count)
        self._walk("root", root * PAGE)

    def _add(self, label: str, start: int, length: int, name: str = "") -> None:
        if length:
            self.regions.append(Region(label, start, start + length, name))

    def _next_name(self, bucket: str) -> str:
        return f"{bucket} #{len(self.records.get(bucket, {}))}"

    def _walk(self, bucket: str, page: int) -> None:
        flags, count = struct.unpack_from("<HH", self._content, page + 8)
        if page in self._visited or flags not in (BRANCH, LEAF):
            raise Unreadable(f"invalid page at offset {page}")
        self._visited.add(page)
        name = self._next_name(bucket)
        self._add("branch page" if flags == BRANCH else "leaf header", page, PAGE_HEADER + count * ELEMENT, name)
        for element in range(page + PAGE_HEADER, page + PAGE_HEADER + count * ELEMENT, ELEMENT):
            if flags == BRANCH:
                position, key_size, child = struct.unpack_from("<IIQ", self._content, element)
                self._add("branch page", element + position, key_size, f"before {self._next_name(bucket)}")
                self._walk(bucket, child * PAGE)
            else:
                self._read_leaf_element(bucket, element)

    def _read_leaf_element(self, bucket: str, element: int) -> None:
        flags, position, key_size, value_size = struct.unpack_from("<IIII", self._content, element)
        start, value = element + position, element + position + key_size
        key = self._content[start:value]
        # Like bbolt, a member ignores the other bits, so one that an earlier seed has flipped can remain.
        if flags & BUCKET_FLAG:
            name = key.decode(errors="replace")
            self._add("bucket header", start, key_size + BUCKET_HEADER, name)
            (root,) = struct.unpack_from("<Q", self._content, value)
            self._walk(name, root * PAGE if root else value + BUCKET_HEADER)
        else:
            name = f"revision {int.from_bytes(key[:8])}" if bucket == "key" else self._next_name(bucket)
            self._add(f"{bucket}: key", start, key_size, name)
            self._add(f"{bucket}: {'large value' if value_size > PAGE else 'value'}", value, value_size, name)
            self.records.setdefault(bucket, {})[key] = self._content[value : value + value_size]


def frames(records: bytes) -> Iterator[tuple[int, int]]:
    """Yields the start and the end of each record, without its padding."""
    start = 0
    while frame := int.from_bytes(records[start : start + 8], "little"):
        end = start + 8 + frame % 2**56
        if end > len(records):
            return
        yield start, end
        start = end + -end % 8


def without_stamps(segment: bytes) -> tuple[bytes, int]:
    """Returns the records of a segment, and the size of a stamp or 0. The sectors of a former segment become zeros."""
    payload = SECTOR - STAMP
    for start, end in itertools.islice(frames(segment[:payload]), 2, 3):
        if segment[start + 9] == STAMPS_RECORD:
            # The record ends with both stamps, and the two bytes of the field `end`.
            former = segment[end - 2 - STAMP : end - 2]
            sectors = (segment[at : at + SECTOR] for at in range(0, len(segment), SECTOR))
            parts = (bytes(payload) if any(former) and it[payload:] == former else it[:payload] for it in sectors)
            return b"".join(parts), STAMP
    return segment, 0


def log_records(segment: bytes) -> Iterator[Region]:
    """Yields the records of an intact segment, without their padding."""
    records, stamp = without_stamps(segment)

    def in_file(offset: int) -> int:
        return offset + offset // (SECTOR - STAMP) * stamp

    write, distance = 0, 0
    for start, end in frames(records):
        match = WRITE.search(records, start, end)
        write, distance = (int(match[1]), 0) if match else (write, distance + 1)
        # The envelope begins with the tag and the value of its field `type`.
        label = "log entry" if records[start + 9] == ENTRY_RECORD else "log record"
        yield Region(label, in_file(start), in_file(end - 1) + 1, f"write {write} + {distance}")


def purged_index(segment: bytes) -> int:
    """Returns the index of the last entry that an intact segment records as purged, or 0."""
    index, (records, _) = 0, without_stamps(segment)
    for start, _ in frames(records):
        if match := PURGE_RECORD.match(records, start + 8):
            index = sum((byte & 0x7F) << 7 * place for place, byte in enumerate(match[1]))
    return index
