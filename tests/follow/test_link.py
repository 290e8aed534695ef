"""Tests large revisions, long catch-ups, slow links, and the ways of renewals."""

import json

from kit.client import LONG_TTL, put_op, until
from servers import SHORT_TIMEOUTS, Proxy
from support import Scenario, central, long_only

RECONNECTED = "lost the connection to etcd"


class Revisions(Scenario):
    @central
    def test_etcd_sends_a_large_revision_once_and_unsplit(self) -> None:
        etcd = self.etcd("--max-txn-ops=500", "--max-request-bytes=200000")
        for batch in range(10):
            etcd.txn(*(put_op(f"events/{batch}/{n:0200}", "") for n in range(500)))
        member = self.follower(etcd)
        member.put("other")
        sent = 'grpc_server_msg_sent_total{grpc_method="Watch",.*}'
        before = etcd.metric(sent)
        etcd.delete("events/")
        self.assertEqual(member.records(), etcd.records())
        self.assertLessEqual(etcd.metric(sent), before + 1)

    @long_only
    def test_a_slow_link_delivers_a_backlog_without_a_new_connection(self) -> None:
        etcd, relay, member = self.relayed(SHORT_TIMEOUTS)
        member.put("first")
        relay.response_bytes_per_second = 200_000
        for n in range(3):
            etcd.put(f"large/{n}", b"v" * 1_000_000)
        self.assertEqual(member.renew(etcd.grant()), LONG_TTL)
        self.assert_copies(member, etcd)
        self.assertNotIn(RECONNECTED, member.log_text())

    @long_only
    def test_a_long_catch_up_uses_a_snapshot_and_keeps_watches(self) -> None:
        etcd, relay, member = self.relayed()
        first, watch = member.put("first") + 1, self.watch(member)
        relay.cut()
        last = max(self.threads.map(lambda n: etcd.put(f"key/{n % 100}"), range(10_100)))
        relay.mend()
        self.assertEqual(watch.wait_for(last), etcd.history(first, last))
        self.assertIn("catching up from a snapshot", member.log_text())
        self.assertNotIn("failed to catch up", member.log_text())
        self.assert_follows(member, etcd)

    @long_only
    def test_a_copy_without_progress_says_so(self) -> None:
        etcd, relay, member = self.relayed()
        relay.hold_responses(lambda delivered: delivered > 300_000)
        etcd.put("large", b"v" * 1_000_000)
        until(lambda: "no progress" in str(member.migration()["problem"]), "the member reports the stall")
        self.assertIn("follow_stalled", member.cli("doctor", "--json", status=None).stdout)
        self.assertGreaterEqual(member.metric("revgate_follow_stalled_seconds"), 9)
        relay.mend()
        self.assert_follows(member, etcd)
        until(lambda: not member.migration()["problem"], "the report ends")


class Start(Scenario):
    def test_a_compaction_right_after_the_copy_causes_no_second_one(self) -> None:
        etcd = self.etcd()
        relay = self.relay(etcd)
        relay.delay_seconds = 0.02
        member = self.follower(relay)
        etcd.compact(etcd.put("key"))
        self.assert_copies(member, etcd)
        self.assertEqual(member.metric("revgate_follow_copies_total"), 1)


class Renewals(Scenario):
    @central
    def test_work_through_grpc_proxy(self) -> None:
        etcd = self.etcd()
        member = self.follower(self.closing(Proxy(self.new_path("proxy"), etcd.url)).run())
        ttls = {etcd.grant(LONG_TTL + n): LONG_TTL + n for n in range(20)} | {1234: 0}
        ids = [*ttls, *ttls]
        body = "\n".join(json.dumps({"ID": lease}) for lease in ids).encode()
        results = [json.loads(line)["result"] for line in member.request("POST", "/v3/lease/keepalive", body).split()]
        self.assertEqual([int(result.get("TTL", 0)) for result in results], [ttls[lease] for lease in ids])
        etcd.compact(member.put("key"))
        self.assert_follows(member, etcd)

    def test_move_to_the_next_endpoint(self) -> None:
        etcd = self.etcd()
        first, second = self.relay(etcd), self.relay(etcd)
        second.cut()
        member, lease = self.revgate(f"--follow={first.url},{second.url}", SHORT_TIMEOUTS).run(), etcd.grant()
        second.mend()
        first.hold_responses(lambda _: True)
        self.assertEqual(member.renew(lease), LONG_TTL)
