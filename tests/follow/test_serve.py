"""Tests reads, watches and forwarded calls on a member that follows."""

import json
import threading

from kit.client import LONG_TTL, Client, b64, delete_op, put_op, refusal, revision_of, span, until
from servers import SHORT_TIMEOUTS, Etcd
from support import FAILED_PRECONDITION, NO_LEADER, Scenario, central, write_history

SHORT_TTL = 3


def wait_for_expiry(etcd: Etcd, ttl: int) -> None:
    """Waits until etcd has ended a new lease with this TTL."""
    lease = etcd.grant(ttl)
    until(lambda: lease not in etcd.leases(), "etcd ends a lease")


class Reads(Scenario):
    @central
    def test_linearizable_reads_see_the_writes_on_etcd(self) -> None:
        etcd, relay, member = self.relayed()
        relay.delay_seconds = 0.02
        reads = (
            lambda: member.get("key").mod_revision,
            lambda: revision_of(member.call("kv/txn", success=[{"request_range": span("key")}])),
            lambda: json.loads(member.request("GET", "/kv/key?meta"))["revision"],
        )
        for read in reads * 5:
            self.assertEqual(etcd.put("key"), read())
        self.assertEqual(etcd.put("key", "new"), member.get("key", revision=etcd.revision()).mod_revision)

    @central
    def test_many_watchers_cost_etcd_one_watch(self) -> None:
        etcd = self.etcd()
        member = self.follower(etcd)
        watches = [self.watch(member, *[span("app/")] * 100) for _ in range(5)]
        etcd.put("app/key")
        until(lambda: all(len(watch.events) == 100 for watch in watches), "each watcher has the event")
        # The member asks for the compacted revision with a second, short watch.
        until(lambda: etcd.metric("etcd_debugging_mvcc_watcher_total") == 1, "etcd has one watcher")

    @central
    def test_serves_stale_reads_while_etcd_is_unreachable(self) -> None:
        etcd, relay, member = self.relayed(SHORT_TIMEOUTS)
        write_history(etcd, "app")
        records, first = member.records(), etcd.revision() + 1
        watch = self.watch(member)
        strict = self.watch(Client(member.port, {"Grpc-Metadata-Hasleader": "true"}))
        relay.cut()
        until(lambda: not member.migration()["is_reachable"], "the member reports that etcd is unreachable")
        self.assertIsNone(member.migration()["lag_revisions"])
        until(lambda: "leader" not in member.call("maintenance/status"), "the member reports no leader")
        until(strict.has_ended, "the stream that requires a leader ends")
        self.assertIn(NO_LEADER, str(strict.error))
        calls = (member.records, member.grant, lambda: member.put("refused"))
        for future in [self.in_background(self.refused, NO_LEADER, call) for call in calls]:
            future.result()
        self.assertEqual(member.records(serializable=True), records)
        until(lambda: member.metric("revgate_follow_source_reachable") == 0, "the metric is 0")
        self.assertEqual(member.history(2, first - 1), etcd.history(2, first - 1))
        last = write_history(etcd, "missed")
        relay.mend()
        self.assertEqual(watch.wait_for(last), etcd.history(first, last))
        self.assert_follows(member, etcd)
        self.assertIsNone(etcd.get("refused"))


class Writes(Scenario):
    @central
    def test_forwards_writes_and_reads_them_at_once(self) -> None:
        etcd = self.etcd()
        member = self.follower(etcd)
        for count in range(1, 31):
            revision = member.put("key", str(count))
            stored = member.get("key", serializable=True)
            self.assertEqual((stored.mod_revision, stored.version), (revision, count))
        reply = member.call("kv/put", key=b64("key"), value=b64("last"), prev_kv=True)
        self.assertEqual(reply["prev_kv"]["value"], b64("30"))
        own = member.call("maintenance/status")["header"]
        self.assertEqual(reply["header"], own | {"revision": str(etcd.revision())})
        compare = [{"key": b64("key"), "target": "VERSION", "version": 1}]
        otherwise = [{"request_range": span("key")}, {"request_txn": {"success": [put_op("nested")]}}]
        reply = member.call("kv/txn", compare=compare, success=[delete_op("key")], failure=otherwise)
        self.assertNotIn("succeeded", reply)
        self.assertEqual(reply["responses"][0]["response_range"]["kvs"][0]["value"], b64("last"))
        self.assertEqual(member.get("nested", serializable=True).mod_revision, revision_of(reply))
        reply = member.call("kv/deleterange", key=b64("key"), prev_kv=True)
        self.assertEqual((reply["deleted"], reply["prev_kvs"][0]["value"]), ("1", b64("last")))
        self.assertIsNone(member.get("key", serializable=True))
        revision = write_history(member, "app")
        member.compact(revision - 1)
        for server in (member, etcd):
            self.refused("compacted", server.records, revision=revision - 2)
        self.assert_copies(member, etcd)
        self.assertGreater(member.metric("revgate_follow_forwarded_total"), 30)

    def test_forwards_writes_to_keys_by_url(self) -> None:
        etcd = self.etcd()
        member = self.follower(etcd)
        revision = json.loads(member.request("PUT", "/kv/app/name", b"shop"))["revision"]
        self.assertEqual(member.request("GET", "/kv/app/name?stale"), b"shop")
        self.assertEqual(etcd.get("app/name").mod_revision, revision)
        changed = etcd.put("app/name", "store")
        self.refused("412", member.request, "PUT", "/kv/app/name", b"lost", {"If-Match": str(revision)})
        member.request("PUT", "/kv/app/name", b"market", {"If-Match": str(changed)})
        history = json.loads(member.request("GET", "/kv/app/name?history"))["history"]
        self.assertEqual([entry["value"] for entry in history], ["market", "store", "shop"])
        member.request("PUT", f"/kv/app/session?ttl={LONG_TTL}", b"token")
        self.assertEqual(etcd.granted_ttl(etcd.get("app/session").lease), LONG_TTL)
        for _ in range(2):
            member.request("POST", "/kv/counter?add=2")
        self.assertEqual(etcd.get("counter").value, b"4")
        member.request("DELETE", "/kv/app/?recursive")
        self.assertEqual([record.key for record in etcd.records()], ["counter"])
        self.assert_copies(member, etcd)

    @central
    def test_errors_of_etcd_arrive_unchanged(self) -> None:
        etcd = self.etcd("--max-txn-ops=4", "--max-request-bytes=10000")
        member = self.follower(etcd)
        revision = write_history(etcd, "app")
        # An earlier compaction would start a new copy, during which reads fail.
        self.assert_copies(member, etcd)
        etcd.compact(revision)
        lease = etcd.grant()
        calls = {
            "lease not found": lambda server: server.put("key", lease=404),
            "requested lease not found": lambda server: server.call("lease/revoke", ID=404),
            "lease already exists": lambda server: server.grant(ID=lease),
            "key not found": lambda server: server.put("missing", "", ignore_value=True),
            "duplicate key": lambda server: server.txn(put_op("key"), put_op("key")),
            "too many operations": lambda server: server.txn(*(put_op(str(n)) for n in range(5))),
            "too large": lambda server: server.put("key", "v" * 20_000),
            "compacted": lambda server: server.compact(revision),
            "future revision": lambda server: server.compact(revision + 10),
        }

        def compare(text: str) -> None:
            ours, theirs = (self.refused(text, calls[text], server) for server in (member, etcd))
            self.assertEqual((ours.code, ours.message), (theirs.code, theirs.message))

        for text in list(calls):
            compare(text)
        etcd.call("maintenance/alarm", action="ACTIVATE", alarm="NOSPACE", memberID=1)
        calls["space exceeded"] = lambda server: server.put("key")
        compare("space exceeded")
        self.assertEqual(member.revision(), revision)

    def test_sends_a_write_only_once_if_its_response_is_lost(self) -> None:
        etcd, relay, member = self.relayed()
        relay.hold_responses(lambda _: etcd.get("once"))
        write = self.in_background(refusal, member.put, "once")
        until(lambda: etcd.get("once"), "etcd has the write")
        relay.cut()
        relay.mend()
        self.assertIn("etcdserver: request timed out", str(write.result()))
        self.assert_follows(member, etcd)
        self.assertEqual(etcd.get("once").version, 1)

    @central
    def test_forwards_lease_calls(self) -> None:
        etcd = self.etcd()
        member = self.follower(etcd)
        ours, theirs = member.grant(ID=7), etcd.grant(LONG_TTL + 1)
        self.assertEqual((ours, member.leases(), etcd.leases()), (7, {7, theirs}, {7, theirs}))
        self.assertEqual([member.renew(lease) for lease in (ours, theirs, 404)], [LONG_TTL, LONG_TTL + 1, 0])
        member.put("leased", lease=theirs)
        self.assertEqual(member.call("lease/timetolive", ID=theirs, keys=True)["keys"], [b64("leased")])
        member.call("lease/revoke", ID=theirs)
        self.assertIsNone(member.get("leased", serializable=True))
        self.assertEqual(member.call("lease/timetolive", ID=theirs)["TTL"], "-1")
        self.assert_copies(member, etcd)

    def test_only_etcd_ends_a_lease(self) -> None:
        etcd, leases, done = self.etcd(), [], threading.Event()
        self.addCleanup(done.set)

        def renew() -> None:
            while not done.wait(0.1):
                for lease in leases:
                    etcd.renew(lease)

        def add_key(key: str) -> int:
            leases.append(etcd.grant(SHORT_TTL))
            return etcd.put(key, lease=leases[-1])

        renewals = self.in_background(renew)
        until(lambda: add_key("copied"), "etcd has a key with a lease")
        member = self.follower(etcd, SHORT_TIMEOUTS)
        until(lambda: add_key("imported"), "etcd has a key with a lease")
        wait_for_expiry(etcd, SHORT_TTL + 2)
        # On a stalled machine, etcd itself can end the leases. It counts them, and the one of `wait_for_expiry`.
        revision, records = member.revision(), member.records()
        if etcd.metric("etcd_debugging_server_lease_expired_total") == 1:
            self.assertEqual([record.key for record in records], ["copied", "imported"])
            self.assertEqual(revision, 3)
        done.set()
        renewals.result()
        until(lambda: not member.records(), "the expiry arrives")
        self.assert_copies(member, etcd)

    @central
    def test_a_lock_excludes_the_clients_of_the_other_side(self) -> None:
        etcd = self.etcd()
        member = self.follower(etcd)
        key, holder = member.lock("job", member.grant()), member
        for waiter in (etcd, member, member):
            waiting = self.in_background(waiter.lock, "job", waiter.grant())
            until(lambda: len(etcd.records()) == 2, "the second client waits")
            member.put("barrier")
            member.delete("barrier")
            self.assertFalse(waiting.done())
            holder.unlock(key)
            key, holder = waiting.result(), waiter
            self.assertEqual([record.key for record in member.records()], [key])
        self.assert_copies(member, etcd)

    @central
    def test_an_election_includes_the_clients_of_both_sides(self) -> None:
        etcd, name = self.etcd(), b64("service")
        member = self.follower(etcd)

        def campaign(server: Client, value: str) -> dict:
            return server.call("election/campaign", name=name, lease=server.grant(), value=b64(value))["leader"]

        def values() -> set[str]:
            return {server.call("election/leader", name=name)["kv"]["value"] for server in (member, etcd)}

        leader = campaign(member, "first")
        second = self.in_background(campaign, etcd, "second")
        until(lambda: len(etcd.records()) == 2, "the second candidate waits")
        member.call("election/proclaim", leader=leader, value=b64("proclaimed"))
        self.assertEqual(values(), {b64("proclaimed")})
        member.call("election/resign", leader=leader)
        second.result()
        self.assertEqual(values(), {b64("second")})
        self.refused("not leader", member.call, "election/proclaim", leader=leader, value=b64("late"))

    def test_a_read_only_member_changes_nothing(self) -> None:
        etcd = self.etcd()
        revision, lease = write_history(etcd, "app"), etcd.grant()
        member, leases = self.follower(etcd, "--follow-read-only"), etcd.leases()
        for write in (
            lambda: member.put("key"),
            lambda: member.delete("app/"),
            lambda: member.txn({"request_txn": {"success": [put_op("key")]}}),
            lambda: member.compact(revision),
            lambda: member.grant(),
            lambda: member.renew(lease),
            lambda: member.call("lease/revoke", ID=lease),
            lambda: member.lock("job", lease),
            lambda: member.call("election/campaign", name=b64("service"), lease=lease),
        ):
            self.assertEqual(self.refused("read-only", write).code, FAILED_PRECONDITION)
        self.refused("read-only", member.request, "PUT", "/kv/key", b"value")
        self.assertEqual((etcd.revision(), etcd.hash()[1], etcd.leases()), (revision, 0, leases))
        self.assertEqual(member.txn({"request_range": span("app/")}), revision)
        self.assertEqual((member.granted_ttl(lease), member.leases()), (LONG_TTL, leases))
        self.assertTrue(member.migration()["is_read_only"])
        write_history(etcd, "later")
        self.assert_copies(member, etcd)
        self.refused("read-only", member.finish)
        self.assertFalse(etcd.is_frozen())
        member.stop()
        member.command.remove("--follow-read-only")
        member.run()
        member.finish()
        self.assert_took_over(member, etcd)
