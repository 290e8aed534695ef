"""Tests restarts, missed compactions, and sources that were restored or replaced."""

from pathlib import Path

from kit.client import ALL_KEYS, put_op, refusal, until
from kit.launcher import form_cluster, start_all
from kit.relay import Relay
from servers import SHORT_TIMEOUTS, Etcd, Revgate, leader_of
from support import NO_LEADER, Scenario, central, long_only, write_history

KIB = 1 << 10


def change_and_compact(etcd: Etcd) -> int:
    """Changes the keys of `write_history(etcd, "app")`, and compacts the changes away. Returns that revision."""
    etcd.delete("app/z")
    etcd.delete("app/a")
    etcd.put("app/a", "recreated")
    etcd.put("app/c", "changed")
    etcd.call("lease/revoke", ID=etcd.get("app/b").lease)
    compacted = write_history(etcd, "missed")
    etcd.compact(compacted)
    etcd.delete("app/a")
    write_history(etcd, "missed")
    return compacted


def save(etcd: Etcd, relay: Relay) -> Path:
    """Saves the data of etcd while the relay is cut, because an open stream delays etcd's stop."""
    relay.cut()
    saved = etcd.save()
    relay.mend()
    return saved


class Restarts(Scenario):
    @central
    def test_continues_after_restarts_of_both_sides(self) -> None:
        etcd = self.etcd()
        member = self.follower(etcd)
        for stop in (member.stop, member.kill):
            write_history(etcd, "before")
            stop()
            write_history(etcd, "meanwhile")
            self.assert_follows(member.run(), etcd)
        first, watch = etcd.revision() + 1, self.watch(member)
        for stop in (etcd.stop, etcd.kill):
            write_history(etcd, "before")
            stop()
            self.assert_follows(member, etcd.run())
        self.assertEqual(watch.wait_for(etcd.revision()), etcd.history(first, etcd.revision()))
        self.assertEqual(member.metric("revgate_follow_copies_total"), 0)

    def test_serves_its_copy_after_a_restart_without_etcd(self) -> None:
        etcd = self.etcd()
        write_history(etcd, "app")
        member = self.follower(etcd, SHORT_TIMEOUTS)
        records = member.records()
        etcd.kill()
        member.kill()
        member.start_unready()
        self.assertEqual(until(lambda: member.records(serializable=True), "the member serves its copy"), records)
        self.refused(NO_LEADER, member.put, "key")
        self.assert_follows(member, etcd.run())

    @central
    def test_three_members_continue_after_both_leaders_are_killed(self) -> None:
        sources = [self.closing(Etcd(self.new_path("etcd"))) for _ in range(3)]
        form_cluster(sources)
        start_all(sources)
        until(lambda: write_history(sources[0], "copied"), "etcd accepts writes")
        members = self.followers(*sources)
        watches = {member: self.watch(member, ALL_KEYS | {"start_revision": 2}) for member in members}
        for side in (members, sources):
            victim = leader_of(side)
            victim.kill()
            watches.pop(victim, None)
            for member in watches:
                revision = until(lambda m=member: m.put("key"), "the member accepts a write")
                self.assertGreaterEqual(member.get("key", serializable=True).mod_revision, revision)
            victim.run()
        for member in members:
            self.assert_follows(member, sources[0])
        leader = leader_of(members)
        until(next(member for member in members if member is not leader).finish, "the migration finishes")
        for member in members:
            self.assert_took_over(member, sources[0])
        last = until(lambda: leader.put("last"), "the member accepts a write")
        for watch in watches.values():
            self.assertEqual(watch.wait_for(last), leader.history(2, last))


class Compactions(Scenario):
    @central
    def test_copies_again_after_a_missed_compaction(self) -> None:
        etcd, relay, member = self.relayed()
        watch = self.watch(member)
        etcd.put("app/untouched")
        seen = watch.wait_for(write_history(etcd, "app"))
        relay.cut()
        compacted = change_and_compact(etcd)
        relay.mend()
        until(watch.has_ended, "the watch ends")
        self.assertEqual(watch.events, seen)
        self.assertIsNone(watch.error)
        self.assertEqual(int(watch.canceled["compact_revision"]), compacted)
        self.assert_copies(member, etcd)
        self.assertEqual(member.records(revision=compacted), etcd.records(revision=compacted))
        self.assertEqual(member.metric("revgate_follow_copies_total"), 2)
        self.assert_follows(member, etcd)
        member.finish()
        self.assertEqual(member.leases(), etcd.leases())

    @central
    def test_misses_no_deletion_at_the_compacted_revision(self) -> None:
        etcd, relay, member = self.relayed()
        write_history(member, "app")
        relay.cut()
        # Older versions of etcd accept a watch from the compacted revision, but omit its deletions.
        etcd.compact(etcd.delete("app/a"))
        relay.mend()
        self.assert_copies(member, etcd)
        self.assert_follows(member, etcd)

    def kill_during_the_copy(self, member: Revgate, relay: Relay, etcd: Etcd, previous: list | None) -> None:
        """Starts the member, and kills it during the download, and then during the import if that is slow enough."""
        relay.hold_responses(lambda delivered: delivered > 500 * KIB)
        member.start_unready()
        until(lambda: relay.is_holding, "the download has begun")
        member.kill()
        relay.cut()
        relay.mend()
        relay.hold_responses(lambda delivered: delivered > 500 * KIB)
        member.start_unready()
        until(lambda: relay.is_holding, "the download has begun again")
        applied = member.metric("etcd_server_proposals_applied_total")
        relay.mend()
        until(lambda: member.metric("etcd_server_proposals_applied_total") > applied + 1, "the import has begun")
        member.kill()
        etcd.delete("bulk/0/")
        revision = etcd.put("bulk/1/0", "changed between the copies")
        records = etcd.records()
        member.start_unready()
        first = until(lambda: [member.records(serializable=True)], "the member responds")[0]
        whole = [previous, *(etcd.records(revision=revision - back) for back in range(3))]
        self.assertTrue(first in whole, "the member serves a part of a copy")
        until(member.revision, "the member has caught up")
        self.assertTrue(member.records() == records, "the keys differ")
        until(lambda: member.hash() == etcd.hash(), "the hashes are equal")

    @long_only
    def test_survives_kills_during_the_first_and_a_later_copy(self) -> None:
        etcd = self.etcd()

        def write_bulk() -> None:
            for batch in range(5):
                etcd.txn(*(put_op(f"bulk/{batch}/{n}", bytes([n]) * 10 * KIB) for n in range(100)))

        write_history(etcd, "app")
        write_bulk()
        relay = self.relay(etcd)
        member = self.revgate(f"--follow={relay.url}")
        self.kill_during_the_copy(member, relay, etcd, previous=None)
        previous = etcd.records()
        member.stop()
        write_bulk()
        change_and_compact(etcd)
        self.kill_during_the_copy(member, relay, etcd, previous)
        member.finish()
        self.assert_took_over(member, etcd)


class OtherSources(Scenario):
    def assert_stopped(self, member: Revgate, records: list) -> None:
        self.assertTrue(member.wait_state("stopped")["problem"])
        self.assertEqual(member.records(serializable=True), records)
        for call in (member.records, member.grant, member.finish, lambda: member.put("refused")):
            self.refused("", call)
        until(lambda: member.metric("revgate_follow_stopped") == 1, "the metric is 1")

    def check_restore(self, writes: int, bump: int = 0) -> None:
        """Restores etcd to a state 3 revisions before the member's, and writes to it before the member connects."""
        etcd, relay, member = self.relayed()
        write_history(etcd, "app")
        saved = save(etcd, relay)
        for value in ("one", "two", "three"):
            etcd.put("app/a", value)
        self.assert_copies(member, etcd)
        records, watch = member.records(), self.watch(member)
        relay.cut()
        etcd.restore(saved, bump)
        for count in range(writes):
            etcd.put(f"other/{count}")
        relay.mend()
        self.assert_stopped(member, records)
        self.assertEqual(watch.events, [])
        write_history(etcd, "later")
        member.kill()
        self.assert_stopped(member.start_unready(), records)
        self.assertEqual((etcd.get("refused"), etcd.alarms()), (None, []))

    @central
    def test_stops_if_etcd_is_restored_to_a_lower_revision(self) -> None:
        self.check_restore(writes=0)

    def test_stops_if_a_restored_etcd_has_the_same_revision(self) -> None:
        self.check_restore(writes=3)

    @central
    def test_stops_if_a_restored_etcd_has_a_higher_revision(self) -> None:
        self.check_restore(writes=10)

    def test_stops_if_etcd_is_restored_with_a_bumped_revision(self) -> None:
        self.check_restore(writes=1, bump=1_000_000)

    def test_does_not_finish_if_only_an_earlier_revision_differs(self) -> None:
        etcd, relay, member = self.relayed()
        saved = save(etcd, relay)
        etcd.put("key", "abandoned")
        etcd.put("same")
        self.assert_copies(member, etcd)
        records = member.records()
        relay.cut()
        until(lambda: not member.migration()["is_reachable"], "the member reports that etcd is unreachable")
        etcd.restore(saved)
        etcd.put("key", "other")
        etcd.put("same")
        relay.mend()
        until(lambda: member.migration()["is_reachable"] or member.migration()["state"] == "stopped", "it connects")
        self.assertIsNotNone(refusal(member.finish))
        self.assert_stopped(member, records)
        self.assertEqual(etcd.alarms(), [])

    @central
    def test_never_uses_another_cluster(self) -> None:
        (etcd, relay, member), other = self.relayed(), self.etcd()
        write_history(etcd, "app")
        records = member.records()
        write_history(other, "app")
        revision = write_history(other, "other")
        relay.cut()
        relay.target_port = other.port
        relay.mend()
        self.assert_stopped(member, records)
        self.assertEqual((other.revision(), other.alarms()), (revision, []))
        relay.cut()
        relay.target_port = etcd.port
        relay.mend()
        self.assert_follows(member, etcd)
