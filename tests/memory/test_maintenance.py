"""Tests that background work needs little memory, however large the files are."""

from kit.client import until
from limited import MIB, Scenario

SCRUB_END = "revgate_scrub_completed_timestamp_seconds"


class Maintenance(Scenario):
    def test_a_compaction_copies_many_large_neighbors(self):
        member = self.member(64 * MIB).run()
        for number in range(4000):
            revision = member.put(f"kept/{number}" if number % 2 else "updated", bytes(60_000))
        member.compact(revision)
        self.assertEqual(member.count("kept/"), 2000)

    def test_a_scrub_verifies_a_large_segment_whose_entries_are_purged(self):
        flags = ("--scrub-interval=1s", "--scrub-rate=1000000000", "--snapshot-count=8", "--snapshot-catchup-entries=0")
        member = self.member(64 * MIB, *flags).run()
        for _ in range(5):
            for _ in range(40):
                revision = member.put("large", bytes(MIB))
            member.compact(revision)
            for _ in ("the current scrub", "a whole one"):
                last = member.metric(SCRUB_END)
                until(lambda last=last: member.metric(SCRUB_END) > last, "a scrub has ended")
