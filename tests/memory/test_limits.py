"""Tests that a member at its memory limit refuses clients, stays alive, and follows changes of the limit."""

import contextlib
import itertools
import json
import random
import re
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from crowd import Crowd, Full, request
from kit.client import Watch, b64, refusal, span, until
from limited import MIB, Scenario, until_refused

MINIMUM = re.compile(r"the memory limit of \d+ MiB is too small.* at least (\d+) MiB")
SMALL_LOG = ("--wal-segment-bytes=1048576", "--snapshot-catchup-entries=0")


def assert_serves(member):
    """Checks the requests that must always find room."""
    assert member.request("GET", "/livez")
    assert member.uses()
    member.delete("absent")


class Stores(Scenario):
    def test_keys_with_a_ttl_are_refused_in_time_and_all_members_start_again(self):
        members = self.cluster(64 * MIB)
        count = members[0].fill("session", ttl=3600)
        for member in members:
            member.kill()
        for member in members:
            member.start()
        for member in members:
            self.assertEqual(until(lambda member=member: member.count("session/"), "the member serves"), count)
            self.assertNotRegex(member.log_text(), MINIMUM)

    def test_very_long_names_are_refused_in_time_and_the_member_starts_again(self):
        member = self.member(128 * MIB).run()
        choice, count = random.Random(1), 0
        while not refusal(member.put, "long/" + choice.randbytes(8).hex().rjust(9000, "k")):
            count += 1
        member.kill()
        member.run()
        self.assertEqual(member.count("long/"), count)
        self.assertGreater(count, 7000)

    def test_a_start_does_not_reread_small_keys_between_large_values(self):
        self.check_reads_of_a_start(300, [20_000, 1, 1, 1] * 32)

    def test_a_start_does_not_reread_the_keys_that_it_samples(self):
        self.check_reads_of_a_start(400, [500_000] + [1] * 20)

    def check_reads_of_a_start(self, batches, sizes):
        """Writes batches of values with these sizes, and checks how much the next start reads from the disk."""
        member, choice = self.member(64 * MIB).run(), random.Random(1)
        for _ in range(batches):
            names = [f"mixed/{choice.randrange(100):02}/of/some/folder/{choice.random()}" for _ in sizes]
            puts = [{"put": name, "value": "v" * size} for name, size in zip(names, sizes, strict=True)]
            member.request("POST", "/kv", json.dumps({"do": puts}).encode())
        member.kill()
        member.run()
        counters = Path(f"/proc/{member.child.pid}/io").read_text()
        read_bytes = int(re.findall(r"^read_bytes: (\d+)", counters, re.MULTILINE)[0])
        # The start finds the free pages, samples the keys, and builds the index. Each step may read the file.
        self.assertLess(read_bytes, 4 * Path(member.data_dir, "member/snap/db").stat().st_size)
        self.assertEqual(member.count("mixed/"), batches * len(sizes))

    def test_a_key_with_a_ttl_takes_at_most_twice_the_share_of_a_plain_key(self):
        plain = self.member(64 * MIB).run().fill("session")
        with_ttl = self.member(64 * MIB).run().fill("session", ttl=3600)
        self.assertGreater(2 * with_ttl, plain)

    def test_an_overfilled_store_starts_and_lets_keys_go(self):
        member = self.member(1024 * MIB).run()
        for prefix in ("old", "kept") * 350:
            member.put_batch(prefix, ttl=3600)
        member.stop()
        member.group.set_limit(64 * MIB)
        member.run()
        self.assertGreater(int(MINIMUM.findall(member.log_text())[-1]), 64)
        self.assertIn("space exceeded", refusal(member.put, "new").message)
        for batch in range(0, 700, 2):
            member.call("kv/deleterange", key=b64("old/"), range_end=b64(f"old/{member.port}/{batch + 1:05}"))
        member.compact(member.revision())
        self.assertEqual((member.count("old/"), member.count("kept/")), (0, 350 * 128))

    def test_leases_are_refused_by_name_before_the_alarm(self):
        member = self.member(64 * MIB).run()
        crowd, leases_max = self.crowd(member.port), member.limits()["leases"]
        until_refused(lambda: crowd.calls("/etcdserverpb.Lease/LeaseGrant", b"\x08\x90\x1c", 100), leases_max)
        self.assertIn(f"there are {leases_max} leases", until(lambda: refusal(member.grant), "a refusal").message)
        member.put("key")

    def test_a_follower_installs_a_snapshot_without_memory_for_two_indexes(self):
        leader, _, follower = self.cluster(128 * MIB, *SMALL_LOG)
        for _ in range(100):
            leader.put_batch("long", name_bytes=2000, ttl=3600)
        until(lambda: follower.count("long/") == 12_800, "the follower has the keys")
        follower.stop()
        # The log keeps as much for a follower as the store has, and up to twice that.
        for _ in range(12):
            for _ in range(20):
                revision = leader.put("large", random.randbytes(MIB))
            leader.compact(revision)
        follower.run()
        until(lambda: follower.revision(serializable=True) == revision, "the follower has caught up")
        self.assertIn("does not hold two key indexes", follower.log_text())
        self.assertEqual((follower.hash(), follower.uses()["leases"]), (leader.hash(), leader.uses()["leases"]))

    def test_responses_that_must_be_whole_are_refused_if_they_cannot_fit(self):
        member = self.member(64 * MIB).run()
        for number in range(30):
            member.put(f"large/{number:02}", bytes(1_000_000))
        reads = [{"request_range": span("large/")}]
        self.assertIn("memory limit", refusal(member.call, "kv/txn", success=reads).message)
        by_value = refusal(member.call, "kv/range", **span("large/"), sort_target="VALUE")
        self.assertIn("order them by value", by_value.message)
        self.assertEqual(len(member.call("kv/range", **span("large/"), sort_target="VALUE", limit=3)["kvs"]), 3)
        self.assertEqual(len(member.call("kv/range", **span("large/"))["kvs"]), 30)
        few = [{"request_range": span("large/") | {"limit": 3}}]
        self.assertEqual(len(member.call("kv/txn", success=few)["responses"][0]["response_range"]["kvs"]), 3)
        # The outcome of a write must not depend on the memory of one member.
        self.assertEqual(refusal(member.call, "kv/deleterange", **span("large/"), prev_kv=True).status, 503)
        self.assertEqual(member.count("large/"), 0)


class Clients(Scenario):
    def test_idle_connections_give_way(self):
        for kind in ("http1", "http2", "http1_after_upload"):
            with self.subTest(kind):
                member = self.member(64 * MIB).run()
                add = getattr(self.crowd(member.port), kind)
                for _ in range(2500):
                    add()
                self.assertIn('"limit":"connections"', member.log_text())
                add_stream = self.crowd(member.port).websocket
                until(lambda add=add_stream: add() or True, "a stream fits", tolerate=Full)
                assert_serves(member)

    def test_streams_and_watches_are_refused_by_name_and_leave_room(self):
        member = self.member(64 * MIB).run()
        for kind in ("watches", "websocket", "event_stream", "json_stream", "held_key"):
            with self.subTest(kind), contextlib.closing(Crowd(member.port)) as crowd:
                count, text = until_refused(getattr(crowd, kind), 10_000)
                self.assertGreater(count, 100)
                self.assertRegex(text, "the limit (streams|watch_bytes)")
                assert_serves(member)
                member.put("key")
            member.wait_until_clients_have_left()

    def test_busy_connections_take_turns_with_new_ones(self):
        member = self.member(64 * MIB).run()
        member.fill("long", name_bytes=4000)
        answered = set()

        def work(client):
            while len(answered) < 200:
                with contextlib.closing(Crowd(member.port)) as crowd, contextlib.suppress(OSError):
                    crowd.http1()
                    answered.add(client)
                    while len(answered) < 200 and crowd.sockets[0].send(request("GET", "/version")):
                        if not crowd.sockets[0].recv(4096):
                            break

        with ThreadPoolExecutor(200) as pool:
            list(pool.map(work, range(200)))

    def test_watchers_that_do_not_read_are_closed_and_others_stay(self):
        member = self.member(64 * MIB).run()
        crowd = self.crowd(member.port)
        crowd.event_stream()
        for number in range(25):
            crowd.stalled_watcher(f"large/{number}")
        for number in range(25 * 8):
            member.put(f"large/{number % 25}", bytes(1_000_000))
        self.assertIn('"limit":"connections"', member.log_text())
        member.put("crowd/000000", "for the reader")
        self.assertTrue(until(lambda: b"for the reader" in crowd.sockets[0].recv(4096), "the reader has its event"))

    def test_growing_keys_take_their_memory_back_from_clients(self):
        member = self.member(128 * MIB).run()
        streams, _ = until_refused(self.crowd(member.port).json_stream, 10_000)
        self.assertGreater(member.fill("long", name_bytes=4000), 15_000)
        self.assertLess(member.metric("etcd_debugging_mvcc_watcher_total"), streams / 2)
        assert_serves(member)

    def test_keys_fit_after_every_second_client_has_left(self):
        member = self.member(128 * MIB).run()
        crowd = self.crowd(member.port)
        until_refused(crowd.json_stream, 10_000)
        for client in crowd.sockets[::2]:
            client.close()
        self.assertGreater(member.fill("long", name_bytes=300), 100_000)
        assert_serves(member)

    def test_keys_that_do_not_fit_into_the_gaps_of_the_heap_are_refused_in_time(self):
        member = self.member(128 * MIB).run()
        share = member.metric("revgate_key_memory_limit_bytes")
        with contextlib.closing(Crowd(member.port)) as crowd:
            # A key stays between every two connections, so that their gaps cannot join.
            for number in itertools.count():
                try:
                    crowd.json_stream()
                except Full:
                    break
                member.put(f"pin/{number}".ljust(1500, "k"))
        member.wait_until_clients_have_left()
        for count in itertools.count():
            if refusal(member.put, f"long/{count:05}".ljust(60_000, "k")):
                break
        self.assertTrue(member.alarms())
        self.assertGreater(count * 60_000, share / 2)
        for number in range(count // 2):
            member.delete(f"long/{number:05}".ljust(60_000, "k"))
        member.compact(member.revision())
        until(lambda: member.put("new"), "the member accepts writes")
        until(lambda: member.metric("revgate_key_memory_limit_bytes") == share, "the keys have their whole share")

    def test_sockets_fit_beside_the_heap_that_earlier_clients_have_left(self):
        member = self.member(128 * MIB).run()
        for kind in ("event_stream", "http2", "websocket"):
            with contextlib.closing(Crowd(member.port)) as crowd:
                for count in range(1, 3_000 if kind == "http2" else 10_000):
                    try:
                        getattr(crowd, kind)()
                    except (Full, OSError):
                        break
                    # These keys keep the heap from shrinking.
                    if count % 20 == 0:
                        member.put(f"{kind}/{count}")
                self.assertGreater(count, 1000, kind)
            member.wait_until_clients_have_left()

    def test_an_explicit_limit_of_connections_wins_with_a_warning(self):
        self.assertNotIn("--max-connections", self.member(64 * MIB, "--max-connections=300").run().log_text())
        member = self.member(64 * MIB, "--max-connections=50000").run()
        self.assertIn("--max-connections allows more connections than fit", member.log_text())
        crowd = self.crowd(member.port)
        for _ in range(1100):
            crowd.http1()
        self.assertGreaterEqual(member.metric("revgate_http_connections"), 1100)

    def test_the_limit_of_the_chart_keeps_the_fixed_limits(self):
        member = self.member(2048 * MIB).run()
        fixed = {"watch_bytes": 256 * MIB, "leases": 1_000_000, "lock_waiters": 2_000, "http2_requests": 8_000}
        self.assertEqual({name: member.limits()[name] for name in fixed}, fixed)
        self.assertEqual(member.limits(), self.member(8192 * MIB).run().limits())
        until(lambda: member.metric("revgate_key_memory_limit_bytes") > 1535 * MIB, "the keys have three quarters")


class PreviousValues(Scenario):
    def watch(self, member, **fields):
        return self.enterContext(contextlib.closing(Watch(member, span("large/") | fields)))

    def with_large_values(self):
        member = self.member(64 * MIB).run()
        return member, [member.put(f"large/{number:03}", bytes(500_000)) for number in range(160)][-1]

    def test_a_revision_that_cannot_fit_ends_only_the_watches_that_need_all_of_it(self):
        member, revision = self.with_large_values()
        live = self.watch(member, prev_kv=True)
        plain, future = self.watch(member), self.watch(member, prev_kv=True, start_revision=revision + 2)
        narrow = self.watch(member, prev_kv=True, key=b64("large/159"))
        member.call("kv/deleterange", **span("large/"))
        replay = self.watch(member, prev_kv=True, start_revision=revision)
        for watch in (live, replay):
            until(watch.has_ended, "the watch ends")
            self.assertEqual(int(watch.canceled["compact_revision"]), revision + 2)
            self.assertIn("memory limit", watch.canceled["cancel_reason"])
        self.assertEqual((len(live.events), len(replay.events)), (0, 1))
        member.put("large/new")
        self.assertEqual([len(watch.wait_for(revision + 2)) for watch in (plain, narrow, future)], [161, 2, 1])

    def test_many_revisions_with_large_previous_values_arrive_in_steps(self):
        member, revision = self.with_large_values()
        live = self.watch(member, prev_kv=True)
        for number in range(160):
            member.delete(f"large/{number:03}")
        expected = list(range(revision + 1, revision + 161))
        self.assertEqual([event.mod_revision for event in live.wait_for(expected[-1])], expected)
        replay = self.watch(member, prev_kv=True, start_revision=revision + 1)
        self.assertEqual([event.mod_revision for event in replay.wait_for(expected[-1])], expected)


class Changes(Scenario):
    def test_a_raised_limit_ends_the_refusals(self):
        member = self.member(64 * MIB).run()
        member.fill("long", name_bytes=4000)
        watch_bytes = member.limits()["watch_bytes"]
        member.group.set_limit(256 * MIB)
        until(lambda: member.put("new"), "the member accepts writes")
        self.assertGreater(member.limits()["watch_bytes"], 10 * watch_bytes)

    def test_a_lowered_limit_applies_to_clients_and_keys(self):
        member = self.member(256 * MIB).run()
        crowd = self.crowd(member.port)
        for _ in range(3000):
            crowd.websocket()
        member.group.set_limit(64 * MIB)
        until(lambda: member.metric("revgate_memory_limit_bytes") == 64 * MIB, "the member has read the limit")
        until(lambda: member.metric("etcd_debugging_mvcc_watcher_total") < 3000, "the member closes connections")
        self.assertLess(member.fill("long", name_bytes=4000), 6_500)

    def test_doctor_shows_where_the_memory_is(self):
        member = self.member(128 * MIB).run()
        member.put_batch("session", ttl=60)
        self.crowd(member.port).watches(1000)
        self.assertRegex(member.doctor(), r"Memory: .* of 128(\.0)? MiB counted \(watches .*, leases ")
        [report] = json.loads(member.doctor("--json"))["members"]
        self.assertEqual(report["report"]["memory"]["used_bytes"]["watches"], member.uses()["watches"])
