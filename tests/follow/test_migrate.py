"""Tests the commands of `revgate migrate`, and the takeover."""

import json
from concurrent.futures import Future

from kit.client import LONG_TTL, refusal, until
from kit.launcher import Unavailable
from kit.relay import Relay
from servers import ETCD_VERSION, REVGATE, SHORT_TIMEOUTS, Etcd, Revgate, execute, leader_of
from support import FAILED_PRECONDITION, Scenario, central, long_only, write_history

FOREIGN_ALARM = {"alarm": "CORRUPT", "memberID": 1234}


class Commands(Scenario):
    @central
    def test_check_only_reads_and_reports_what_prevents_the_move(self) -> None:
        etcd = self.etcd()
        write_history(etcd, "app")
        for n in range(3):
            etcd.put(f"large/{n}", b"v" * 1_000_000)
        before = etcd.hash(), etcd.leases(), etcd.alarms()
        check = (REVGATE, "migrate", "check", etcd.url)
        self.assertIn(ETCD_VERSION, execute(*check).stdout)
        self.assertIn(ETCD_VERSION, str(json.loads(execute(*check, "--json").stdout)))
        self.assertIn("quota", execute(*check, "--quota-backend-bytes=1000000", status=1).stdout)
        self.assertEqual((etcd.hash(), etcd.leases(), etcd.alarms()), before)
        etcd.call("maintenance/alarm", action="ACTIVATE", **FOREIGN_ALARM)
        self.assertIn("CORRUPT", execute(*check, status=1).stdout)
        etcd.kill()
        self.assertNotEqual(execute(*check, status=None).returncode, 0)

    def test_status_abort_and_finish(self) -> None:
        etcd = self.etcd()
        revision = write_history(etcd, "app")
        member = self.follower(etcd)
        until(lambda: member.migration()["lag_revisions"] == 0, "the member reports no lag")
        status = json.loads(member.cli("migrate", "status", "--json").stdout)
        expected = {"state": "following", "endpoints": [etcd.url], "is_reachable": True, "is_read_only": False}
        expected |= {"revision": revision, "source_revision": revision, "problem": None}
        self.assertEqual({name: status[name] for name in expected}, expected)
        self.assertIn(etcd.url, member.cli("migrate", "status").stdout)
        self.assertIn(f"Follows etcd at {etcd.url}", member.cli("status").stdout)
        until(lambda: member.metric("revgate_follow_active") == 1, "the metric is 1")
        member.cli("migrate", "abort")
        self.assertNotEqual(member.cli("migrate", "finish", status=None).returncode, 0, "finished without --yes")
        self.assert_follows(member, etcd)
        done = member.cli("migrate", "finish", "--yes")
        self.assertRegex(done.stdout + done.stderr, "(?i)stop")
        self.assert_took_over(member, etcd)
        self.assertEqual(json.loads(member.cli("migrate", "finish", "--yes", "--json").stdout)["state"], "finished")
        member.cli("migrate", "abort", status=2)
        self.assert_took_over(member, etcd)
        until(lambda: member.metric("revgate_follow_active") == 0, "the metric is 0")

    def test_a_member_that_never_followed_has_nothing_to_finish(self) -> None:
        member = self.revgate().run()
        self.assertEqual(json.loads(member.cli("migrate", "status", "--json").stdout)["state"], "none")
        self.assertEqual(self.refused("", member.finish).code, FAILED_PRECONDITION)


class Finish(Scenario):
    @central
    def test_keeps_watches_leases_locks_and_revisions(self) -> None:
        etcd = self.etcd()
        write_history(etcd, "copied")
        ended = etcd.grant()
        member = self.follower(etcd)
        first, watch = etcd.revision() + 1, self.watch(member)
        write_history(etcd, "imported")
        etcd.call("lease/revoke", ID=ended)
        without_keys = etcd.grant(LONG_TTL + 1)
        key = etcd.lock("job", etcd.grant(LONG_TTL + 2))
        waiting = self.in_background(member.lock, "job", member.grant())
        until(lambda: sum(r.key.startswith("job/") for r in etcd.records()) == 2, "the second client waits")
        ttls = {lease: etcd.granted_ttl(lease) for lease in etcd.leases()}
        revision = etcd.revision()
        self.assertEqual(member.finish()["state"], "finished")
        self.assert_copies(member, etcd)
        self.assertEqual({lease: member.granted_ttl(lease) for lease in member.leases()}, ttls)
        self.assertEqual(member.renew(without_keys), LONG_TTL + 1)
        self.assertEqual(member.put("own"), revision + 1)
        self.assert_took_over(member, etcd)
        etcd.kill()
        self.assertFalse(waiting.done())
        member.unlock(key)
        self.assertIsNotNone(member.get(waiting.result()))
        member.call("lease/revoke", ID=member.get("imported/b").lease)
        self.assertEqual((member.get("imported/b"), member.get("imported/c")), (None, None))
        last = member.put("last")
        self.assertEqual(watch.wait_for(last), member.history(first, last))
        self.assertEqual({event.mod_revision for event in watch.events}, set(range(first, last + 1)))

    @central
    def test_loses_no_write_of_either_side(self) -> None:
        etcd = self.etcd()
        member = self.follower(etcd)
        written: dict[str, int] = {}

        def write_to_etcd() -> None:
            for n in range(1_000_000):
                written[f"etcd/{n}"] = etcd.put(f"etcd/{n}")

        def write_to_member(name: int) -> None:
            for n in range(1_000_000):
                is_last = direct.done() and member.migration()["state"] == "finished"
                written[f"{name}/{n}"] = member.put(f"{name}/{n}")
                if is_last:
                    return

        direct = self.in_background(refusal, write_to_etcd)
        writers = [self.in_background(write_to_member, name) for name in range(3)]
        until(lambda: len(written) > 50, "the clients write")
        member.finish()
        self.assertIn("corrupt", str(direct.result()))
        for writer in writers:
            writer.result()
        self.assertEqual({record.key: record.mod_revision for record in member.records()}, written)
        self.assertEqual(member.revision(), len(written) + 1)

    def test_leases_expire_afterwards(self) -> None:
        etcd = self.etcd()
        member = self.follower(etcd, SHORT_TIMEOUTS)
        until(lambda: etcd.put("leased", lease=etcd.grant(5)), "etcd has a key with a lease")
        member.finish()
        until(lambda: not member.get("leased") and not member.leases(), "the lease expires")

    @central
    def test_does_not_follow_again_after_a_restart(self) -> None:
        etcd = self.etcd()
        write_history(etcd, "app")
        member = self.follower(etcd)
        member.finish()
        member.kill()
        self.assert_took_over(member.run(), etcd)
        member.stop()
        [(kind, owner)] = etcd.alarms()
        etcd.call("maintenance/alarm", action="DEACTIVATE", alarm=kind, memberID=owner)
        revision = write_history(etcd, "ignored")
        logged = len(member.log_text())
        member.run().put("own")
        self.assertIn("--follow", member.log_text()[logged:])
        self.assertEqual((member.migration()["state"], member.get("ignored/a")), ("finished", None))
        self.assertEqual((etcd.revision(), etcd.alarms()), (revision, []))
        member.stop()
        member.command.pop()
        member.run().put("own")

    @central
    def test_other_clusters_do_not_serve_the_frozen_etcd(self) -> None:
        etcd = self.etcd()
        etcd.put("key", "old")
        member, earlier = self.follower(etcd), self.follower(etcd)
        member.finish()
        member.put("key", "new")
        later = self.revgate(f"--follow={etcd.url}").start_unready()
        for other in (earlier, later):
            self.assertIn("has frozen it", other.wait_state("stopped")["problem"])
            self.refused("", other.get, "key")
            self.assertFalse(other.is_ready())
        self.assertEqual(later.migration()["revision"], 1)
        [(alarm, member_id)] = etcd.alarms()
        etcd.call("maintenance/alarm", action="DEACTIVATE", alarm=alarm, memberID=member_id)
        for other in (earlier, later):
            self.assert_follows(other, etcd)

    @central
    def test_leaves_a_foreign_alarm_alone(self) -> None:
        etcd = self.etcd()
        member = self.follower(etcd)
        etcd.call("maintenance/alarm", action="ACTIVATE", **FOREIGN_ALARM)
        self.assertEqual(self.refused("CORRUPT", member.finish).code, FAILED_PRECONDITION)
        self.refused("corrupt", member.put, "key")
        member.abort()
        member.kill()
        member.start_unready().wait_state("following")
        self.assertEqual((etcd.alarms(), member.alarms()), ([("CORRUPT", 1234)], []))
        etcd.call("maintenance/alarm", action="DEACTIVATE", **FOREIGN_ALARM)
        self.assert_follows(member, etcd)
        member.finish()
        self.assert_took_over(member, etcd)

    def test_is_refused_while_revgate_has_an_alarm(self) -> None:
        etcd = self.etcd()
        member = self.follower(etcd)
        own = member.call("maintenance/status")["header"]["member_id"]
        member.call("maintenance/alarm", action="ACTIVATE", alarm="CORRUPT", memberID=own)
        self.refused("(?i)alarm|corrupt", member.finish)
        self.assertEqual(etcd.alarms(), [])


class Interruptions(Scenario):
    def finish_until_frozen(self, member: Revgate, relay: Relay, etcd: Etcd) -> Future:
        """Begins to finish. The relay holds back the response to the freeze, so the member cannot take over."""
        write_history(etcd, "app")
        relay.hold_responses(lambda _: until(lambda: [etcd.is_frozen()], "etcd lists its alarms")[0])

        def begin() -> Future | None:
            finishing = self.in_background(member.finish)
            until(lambda: etcd.is_frozen() or finishing.done(), "etcd is frozen")
            if etcd.is_frozen():
                return finishing
            # In a cluster, an election can end an attempt before the freeze.
            self.assertTrue(member.is_in_cluster(), f"finish ended early: {finishing.exception()}")
            return None

        return until(begin, "an attempt freezes etcd")

    def assert_rolls_back_and_finishes(self, member: Revgate, etcd: Etcd) -> None:
        until(lambda: not etcd.alarms(), "the member removes its alarm")
        self.assert_follows(member, etcd)
        until(member.finish, "the migration finishes")
        self.assert_took_over(member, etcd)

    @central
    def test_rolls_back_after_a_kill(self) -> None:
        etcd, relay, member = self.relayed()
        self.finish_until_frozen(member, relay, etcd)
        member.kill()
        relay.mend()
        self.assert_rolls_back_and_finishes(member.start_unready(), etcd)

    @long_only
    def test_rolls_back_if_etcd_does_not_answer(self) -> None:
        etcd, relay, member = self.relayed(SHORT_TIMEOUTS)
        finishing = self.finish_until_frozen(member, relay, etcd)
        relay.cut()
        self.assertIsInstance(finishing.exception(), Unavailable)
        self.refused("", member.put, "refused")
        relay.mend()
        self.assert_rolls_back_and_finishes(member, etcd)
        self.assertIsNone(member.get("refused"))

    def test_a_new_leader_rolls_back(self) -> None:
        etcd = self.etcd()
        relay = self.relay(etcd)
        members = self.followers(relay)
        self.finish_until_frozen(members[0], relay, etcd)
        leader_of(members).kill()
        relay.mend()
        self.assert_rolls_back_and_finishes(next(member for member in members if member.child), etcd)

    @long_only
    def test_either_abort_or_finish_succeeds(self) -> None:
        etcd, relay, member = self.relayed(SHORT_TIMEOUTS)
        finishing = self.finish_until_frozen(member, relay, etcd)
        aborting = self.in_background(refusal, member.abort)
        until(lambda: aborting.done() or finishing.done() or not etcd.is_frozen(), "the abort has an effect")
        relay.mend()
        if finishing.exception():
            self.assert_rolls_back_and_finishes(member, etcd)
        else:
            self.assertIsNotNone(aborting.result(), "both abort and finish succeeded")
            self.assert_took_over(member, etcd)
