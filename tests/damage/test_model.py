"""The model must flag each kind of wrong response, and accept every outcome of a write without a response."""

import unittest

from damages import FILES, KINDS, SIZES, STATES, plan
from model import Lease, Model, Pair, Response, Write

EVERYTHING = (b"\0", b"\xff")
OLD = Pair(b"a", b"old", 2, 2, 1)
NEW = Pair(b"a", b"new", 3, 2, 2)
OTHER = Pair(b"b", b"other", 4, 4, 1)


class ModelTest(unittest.TestCase):
    def setUp(self) -> None:
        self.model = Model()
        for pair in (OLD, NEW, OTHER):
            self.acknowledge(self.model.begin(pair.key, pair.value), pair.mod_revision)

    def acknowledge(self, write: Write, revision: int) -> None:
        self.model.record(Response("write", revision, write.floor, applied=write))

    def read(self, revision: int, *pairs: Pair, at: int = 0) -> None:
        self.model.record(Response("read", revision, self.model.floor, EVERYTHING, at or revision, list(pairs)))

    def assert_flags(self, *faults: str) -> None:
        verdicts = self.model.judge()
        self.assertEqual(len(verdicts), len(faults), verdicts)
        for verdict, fault in zip(verdicts, faults, strict=True):
            self.assertIn(fault, verdict)

    def test_accepts_right_responses(self) -> None:
        self.read(4, NEW, OTHER)
        self.read(4, OLD, at=2)
        self.model.record(Response("watch", watch_from=2, events=[OLD, NEW, OTHER], pairs=[OLD]))
        self.assert_flags()

    def test_flags_changed_pairs(self) -> None:
        self.read(4, Pair(b"a", b"nex", 3, 2, 2), OTHER)
        self.read(4, NEW, Pair(b"c", b"other", 4, 4, 1))
        self.read(4, Pair(b"a", b"new", 3, 2, 6), OTHER)
        self.read(4, Pair(b"a", b"new", 3, 2, 2, lease=8), OTHER)
        self.assert_flags("never written", "never written", "(2, 6, 0)", "(2, 2, 8)")

    def test_flags_missing_outdated_and_stale_reads(self) -> None:
        self.read(4, NEW)
        self.read(4, OLD, OTHER)
        self.read(3, NEW)
        self.read(4, NEW, NEW, OTHER)
        self.read(9, NEW, OTHER)
        self.assert_flags("missing", "outdated", "stale", "repeated", "higher")

    def test_flags_a_revision_that_is_assigned_twice(self) -> None:
        self.acknowledge(self.model.begin(b"c", b"again"), 4)
        self.assert_flags("lost write")

    def test_flags_wrong_branches(self) -> None:
        self.model.record(Response("txn", 4, 4, rejected=Write(b"a", None, 0, 4, expected=b"new")))
        self.model.record(Response("txn", 4, 4, confirmed=Write(b"a", None, 0, 4, expected=b"old")))
        self.acknowledge(self.model.begin(b"a", b"next", expected=b"old"), 5)
        self.assert_flags("true comparison", "false comparison", "false comparison")

    def test_flags_a_gap_in_a_watch(self) -> None:
        self.model.record(Response("watch", watch_from=2, events=[OLD, OTHER]))
        self.model.record(Response("watch", watch_from=2, events=[NEW, OTHER]))
        self.assert_flags("gap", "gap")

    def test_an_unacknowledged_put_takes_effect_late_but_only_once(self) -> None:
        self.model.begin(b"a", b"late")
        self.read(4, NEW, OTHER)
        self.assert_flags()
        self.read(5, Pair(b"a", b"late", 5, 2, 3), OTHER)
        self.assert_flags()
        self.read(5, NEW, OTHER)
        self.model.begin(b"c", b"open")
        self.read(6, Pair(b"a", b"late", 6, 2, 4), OTHER)
        self.assert_flags("outdated", "never written")

    def test_an_unacknowledged_deletion_needs_a_free_revision(self) -> None:
        self.model.begin(b"a", None)
        self.read(4, OTHER)
        self.assert_flags("missing")
        self.read(5, OTHER)
        self.acknowledge(self.model.begin(b"a", b"back"), 6)
        self.read(6, Pair(b"a", b"back", 6, 6, 1), OTHER)
        self.assert_flags()

    def test_continues_after_an_accepted_loss(self) -> None:
        self.assert_flags()
        self.model.rewind(3)
        self.read(3, NEW)
        self.read(3, OLD)
        self.assert_flags("outdated")

    def test_judges_leases_by_the_times_of_their_requests(self) -> None:
        lease = Lease(60, granted=1, revoke_sent=5, revoked=7)
        for ttl, sent, is_wrong in [(60, 2, 0), (61, 2, 1), (None, 2, 1), (60, 6, 0), (None, 6, 0), (60, 8, 1)]:
            self.assertEqual(lease.fault(ttl, sent, sent + 0.5) is not None, is_wrong, (ttl, sent))

    def test_240_seeds_contain_all_combinations(self) -> None:
        combinations = {(p.victim, p.state, p.kind, p.file) for p in map(plan, range(100, 340))}
        self.assertEqual(len(combinations), len(SIZES) * len(STATES) * len(KINDS) * len(FILES))


if __name__ == "__main__":
    unittest.main()
