"""Tests which history goes at the quota, and how the loss is reported."""

import time

from kit.client import refusal, until
from support import MIB, Member, Scenario, quota, value_of

AGE = "revgate_history_age_seconds"
VALUE_BYTES = 20_000
# `revgate revert` keeps no larger plan in memory.
PLAN_BYTES_MAX = 16 * MIB


def update_until(member: Member, used_bytes: int) -> dict[int, bytes]:
    """Updates one key until the store has the given size. Returns the values by revision."""
    values = {}
    while (missing := used_bytes - member.used_bytes()) > 0:
        assert member.compacted_revision() == 0, "history was deleted although all writes fit"
        for _ in range(1 + missing // (2 * VALUE_BYTES)):
            value = value_of(len(values), VALUE_BYTES)
            values[member.put("key", value)] = value
    return values


class Undo(Scenario):
    def test_reverts_a_large_delete_in_a_nearly_full_store(self) -> None:
        size = 32 * MIB
        member = self.member(quota(size)).run()
        values = {f"app/{number:04}": value_of(number, VALUE_BYTES) for number in range(1_000)}
        self.assertGreater(sum(map(len, values.values())), PLAN_BYTES_MAX)
        member.put_all(values)
        while member.used_bytes() < size * 0.9:
            more = {f"other/{number}": value_of(number, VALUE_BYTES) for number in range(len(values), len(values) + 20)}
            member.put_all(more)
            values |= more
        before = member.revision()

        member.delete("app/")
        # The metric proves that the member has checked its limits after the delete.
        until(lambda: member.expendable_bytes("quota") > PLAN_BYTES_MAX, "the deleted values count as history")
        self.assert_values(member.values(before), values)
        self.assertEqual(member.compacted_revision(), 0)

        done = member.cli("revert", "app/", "--revision", before, "--yes", "--steps")
        self.assertEqual(done.returncode, 0, done.stderr)
        self.assert_values(member.values(), values)
        self.assertGreater(member.compacted_revision(), before, "the writes of the revert must compact its source")
        self.assert_never_full(member)


class Reports(Scenario):
    def test_recent_history_stays_while_writes_fit(self) -> None:
        size = 4 * MIB
        member = self.member(quota(size)).run()
        began = time.time()
        values = update_until(member, size * 92 // 100)
        until(lambda: member.expendable_bytes("quota") > size * 0.8, "the updates count as history")
        self.assertLessEqual(member.expendable_bytes("quota"), member.used_bytes())
        age = until(lambda: member.metric(AGE), "the history has an age")
        self.assertLessEqual(age, time.time() - began + 1)

        self.assertEqual(member.findings().keys() & {"retention_cut", "quota_low", "memory_low"}, set())
        self.assertEqual(member.compactions(), {})
        self.assertEqual(member.compacted_revision(), 0)
        self.assert_values(member.values(min(values)), {"key": values[min(values)]})

    def test_a_write_that_does_not_fit_cuts_the_retention(self) -> None:
        size = 4 * MIB
        member = self.member(quota(size), "--auto-compaction-retention=2h").run()
        update_until(member, size * 9 // 10)
        self.assertEqual(member.compacted_revision(), 0)
        while not (compacted := member.compacted_revision()):
            last = member.put("key", bytes(VALUE_BYTES))
            self.assertLess(last * VALUE_BYTES, 2 * size, "the quota has no effect")
        self.assertTrue(last / 16 < compacted < last / 4, f"about an eighth must go, not {compacted} of {last}")

        finding = member.wait_for_finding("retention_cut")
        self.assertRegex(finding["sentence"], r"The quota was full.* retention of 2 ?h")
        self.assertIn("--quota-backend-bytes", finding["advice"])
        self.assertNotIn("quota_low", member.findings())
        self.assertEqual(member.compactions(), {("quota", "recent"): 1})
        self.assert_never_full(member)

    def test_a_write_that_can_never_fit_deletes_nothing(self) -> None:
        member = self.member(quota(2 * MIB)).run()
        member.put_all({f"app/{number}": value_of(number, VALUE_BYTES) for number in range(60)})
        values = update_until(member, 7 * MIB // 4)

        error = refusal(member.put, "large", bytes(MIB))
        self.assertIn("database space exceeded", str(error))
        self.assertEqual(member.compacted_revision(), 0)
        self.assertEqual(member.get("key", revision=min(values)).value, values[min(values)])
        self.assertEqual(member.compactions(), {})
