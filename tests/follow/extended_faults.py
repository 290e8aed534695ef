"""Tests faults whose scenarios wait for timeouts: lost connections and leaders, failed copies, and damage."""

import re
import time

from kit.client import until
from kit.launcher import form_cluster, start_all
from servers import SHORT_TIMEOUTS, Etcd, Revgate, leader_of
from support import NO_LEADER, Scenario, write_history

KIB = 1 << 10
COPIES = "revgate_follow_copies_total"
MARKER = b"the value that gets damaged"


class Leaders(Scenario):
    def test_a_leader_that_cannot_reach_etcd_passes_on_its_role(self) -> None:
        etcd = self.etcd()
        relays = [self.relay(etcd) for _ in range(3)]
        members = [self.revgate(f"--follow={relay.url}", SHORT_TIMEOUTS) for relay in relays]
        form_cluster(members)
        start_all(members)
        leader = leader_of(members)
        relay = relays[members.index(leader)]
        relay.cut()
        until(lambda: not leader.migration()["is_reachable"], "the leader reports that etcd is unreachable")
        successor = leader_of([member for member in members if member is not leader])
        revision = until(lambda: successor.put("key"), "the new leader accepts a write")
        until(lambda: leader.revision(serializable=True) >= revision, "the old leader gets the write from the log")
        relay.mend()
        self.assert_follows(leader, etcd)

    def test_a_member_without_a_leader_forwards_no_write(self) -> None:
        etcd = self.etcd()
        revision, leases = write_history(etcd, "app"), etcd.leases()
        member, *others = self.followers(etcd)
        for other in others:
            other.kill()
        until(lambda: member.metric("etcd_server_has_leader") == 0, "the member has no leader")
        until(lambda: member.migration()["is_reachable"], "the member reaches etcd")
        writes = (lambda: member.put("refused"), lambda: member.delete("app/"), member.grant)
        for future in [self.in_background(self.refused, f"{NO_LEADER}|timed out", write) for write in writes]:
            future.result()
        start_all(others)
        self.assertEqual((etcd.revision(), etcd.leases()), (revision, leases))
        self.assert_follows(member, etcd)


class Copies(Scenario):
    def test_a_copy_outlasts_an_election_of_etcd(self) -> None:
        sources = [self.closing(Etcd(self.new_path("etcd"))) for _ in range(3)]
        form_cluster(sources)
        start_all(sources)
        until(lambda: sources[0].put("large", b"v" * 1000 * KIB), "etcd accepts a write")
        leader = leader_of(sources)
        others = [source for source in sources if source is not leader]
        relay = self.relay(others[0])
        relay.hold_responses(lambda delivered: delivered > 250 * KIB)
        member = self.revgate(f"--follow={relay.url}", SHORT_TIMEOUTS).start_unready()
        until(lambda: relay.is_holding, "the download has begun")
        copies = member.metric(COPIES)
        # An election delays the probes of the member, but not always beyond their timeout.
        relay.hold_responses(lambda _: True)
        leader.stop()
        leader_of(others)
        until(lambda: not member.migration()["is_reachable"], "the member gives up its connection")
        relay.mend()
        member.wait_ready(member.is_ready)
        self.assertEqual(member.metric(COPIES), copies)
        self.assert_follows(member, others[0])

    def test_pauses_longer_after_each_failed_copy(self) -> None:
        etcd, relay, member = self.relayed()
        write_history(member, "app")
        records = member.records()
        relay.cut()
        etcd.put("large", b"v" * 1000 * KIB)
        etcd.compact(write_history(etcd, "missed"))
        relay.response_bytes_max = 250 * KIB
        copies, began = member.metric(COPIES), time.monotonic()
        relay.mend()
        until(lambda: member.metric(COPIES) >= copies + 7, "the seventh attempt begins")
        # A slow machine can only lengthen this time.
        self.assertGreaterEqual(time.monotonic() - began, 0.1 + 0.2 + 0.4 + 0.8 + 1.6 + 3.2)
        until(lambda: "cannot download" in str(member.migration()["problem"]), "the member reports the failure")
        self.assertEqual(member.records(serializable=True), records)
        relay.response_bytes_max *= 1000
        self.assert_follows(member, etcd)


class Damage(Scenario):
    def etcd_with_marker(self) -> Etcd:
        """Returns an etcd in which later writes do not change the page of the marked value."""
        etcd = self.etcd()
        etcd.put("damaged", MARKER + b"v" * 20 * KIB)
        for n in range(20):
            etcd.put(f"intact/{n}", b"v" * 20 * KIB)
        return etcd

    def damage(self, member: Revgate) -> None:
        """Changes the marked value in the file of the running member, which then finds it in a comparison."""
        # The restart drops the recent revisions from memory.
        member.stop()
        member.command.append("--scrub-interval=0")
        member.run()
        until(member.revision, "the member has caught up")
        with (member.data_dir / "member/snap/db").open("r+b") as file:
            offsets = [match.start() for match in re.finditer(MARKER, file.read())]
            self.assertTrue(offsets, "the value is not in the data file")
            for offset in offsets:
                file.seek(offset)
                file.write(MARKER.upper())
        self.assertNotIn("found damage", member.log_text())

        def has_found_damage() -> bool:
            if "found damage" in member.log_text():
                return True
            # On a slow machine, an attempt can fail before it compares the hashes.
            self.refused("", member.finish)
            return False

        until(has_found_damage, "the comparison finds the damage")

    def test_a_single_member_keeps_following_with_a_damaged_value(self) -> None:
        etcd = self.etcd_with_marker()
        member = self.follower(etcd)
        self.damage(member)
        self.assertEqual(member.migration()["state"], "following")
        etcd.compact(etcd.put("damaged", "replaced"))
        self.assert_follows(member, etcd)
        member.finish()
        self.assert_took_over(member, etcd)

    def test_a_cluster_keeps_following_and_repairs_a_damaged_member(self) -> None:
        etcd = self.etcd_with_marker()
        damaged, *others = members = self.followers(etcd)
        self.damage(damaged)
        for member in others:
            self.assert_follows(member, etcd)
        until(lambda: "repaired this member" in damaged.log_text(), "the member is repaired")
        self.assert_follows(damaged, etcd)
        until(damaged.finish, "the migration finishes")
        for member in members:
            self.assert_took_over(member, etcd)
