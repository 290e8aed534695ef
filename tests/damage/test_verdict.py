"""Tests that damage without a proof, and an exit without the name of the damage, do not pass."""

import signal
import struct
import tempfile
import unittest
from pathlib import Path

from damages import Damage, plan, regions
from layout import BUCKET_FLAG, ELEMENT, LEAF, META, NO_FREELIST, PAGE, PAGE_HEADER, fnv1a
from supervisor import Exit
from trial import Result


def data_file(value: bytes, root: int = 2, flags: int = 0) -> bytes:
    """Returns a file with one record in the page `root`."""
    meta = META.pack(0, 0, PAGE, 0, root, 0, NO_FREELIST, root + 1, 1, 0)[:-8]
    start = bytes(PAGE_HEADER) + meta + fnv1a(meta).to_bytes(8, "little")
    leaf = struct.pack("<QHHIIIII", root, LEAF, 1, 0, flags, ELEMENT, 1, len(value))
    return start.ljust(root * PAGE, b"\0") + leaf + b"k" + value


def segment(kind: int, data: bytes) -> bytes:
    """Returns a segment with one record."""
    envelope = bytes([0x08, kind, 0x10, 0, 0x1A, len(data)]) + data
    return len(envelope).to_bytes(8, "little") + envelope


class Verdict(unittest.TestCase):
    def damage(self, name: str, before: bytes, after: bytes) -> Damage:
        path = Path(self.enterContext(tempfile.TemporaryDirectory())) / name
        path.write_bytes(after)
        hits = [part for part in regions(path, before) if before[part.start : part.end] != after[part.start : part.end]]
        return Damage(path, hits[0], hits[0].start, before, after, hits, ends_log=False)

    def test_a_damaged_value_remains_in_any_page_until_it_is_replaced(self) -> None:
        damage = self.damage("db", data_file(b"right"), data_file(b"wrong"))
        self.assertIsNone(damage.proof())
        damage.path.write_bytes(data_file(b"wrong", root=3))
        self.assertIsNone(damage.proof())
        damage.path.write_bytes(data_file(b"newer", root=3))
        self.assertIsNotNone(damage.proof())

    def test_an_unused_flag_is_harmless(self) -> None:
        self.assertIsNotNone(self.damage("db", data_file(b"v"), data_file(b"v", flags=BUCKET_FLAG << 1)).proof())

    def test_a_damaged_segment_remains_until_all_its_entries_are_purged(self) -> None:
        damage = self.damage("0-0.wal", segment(2, b"right"), segment(2, b"wrong"))
        for purged, is_gone in ((7, False), (8, True)):
            damage.path.with_name("1-9.wal").write_bytes(segment(5, bytes([0x08, purged])))
            self.assertEqual(damage.proof() is not None, is_gone)

    def test_the_records_of_a_reused_segment_skip_its_stamps_and_its_old_sectors(self) -> None:
        own, former = b"own     ", b"former  "
        # Each of these records has 120 bytes, so the fifth one crosses the first stamp.
        entry, stamps = segment(2, bytes(106)), segment(7, bytes(88) + own + former + b"\x20\x7f")
        records = 2 * entry + stamps + 2 * entry
        content = records[:504] + own + records[504:].ljust(504, b"\0") + own + entry.ljust(504, b"\0") + former
        found = [(region.start, region.end) for region in regions(Path("0-0.wal"), content)]
        self.assertEqual(found[3:], [(360, 480), (480, 608)])

    def test_unnoticed_damage_fails_its_seed(self) -> None:
        self.assertTrue(Result(plan(0), effect="unnoticed").has_failed())

    def test_an_exit_needs_code_1_and_the_damaged_file(self) -> None:
        message = "member/wal/0-0.wal: damaged at offset 8: a record is missing"
        self.assertTrue(Exit(1, message).names_damage("log"))
        self.assertFalse(Exit(1, message).names_damage("data file"))
        self.assertFalse(Exit(-signal.SIGABRT, message).names_damage("log"))
        self.assertFalse(Exit(1, "the data dir revgate-damage-1/m1 is in use").names_damage("log"))
