"""Tests requests that are small themselves, but make a nearly full member copy much of what it stores."""

import contextlib
import json
from concurrent.futures import ThreadPoolExecutor

from crowd import request
from kit.client import RequestFailed, b64, put_op, refusal, span, until
from limited import MIB, Scenario

VALUE_BYTES = 1_000_000


def name_of(number):
    return f"long/{number:03}".ljust(VALUE_BYTES, "k")


def at_once(clients, work):
    """Returns the results of the clients that got one."""

    def attempt(client):
        with contextlib.suppress(RequestFailed):
            return work(client)

    with ThreadPoolExecutor(clients) as pool:
        return [result for result in pool.map(attempt, range(clients)) if result is not None]


class HeavyRequests(Scenario):
    def with_large(self, names, values=0, limit=64 * MIB):
        member = self.member(limit).run()
        for number in range(values):
            member.put(f"large/{number:02}", bytes(VALUE_BYTES))
        for number in range(names):
            member.put(name_of(number))
        return member

    def delete_names(self, member, first, count):
        return member.call("kv/deleterange", key=b64(f"long/{first:03}"), range_end=b64(f"long/{first + count:03}"))

    def test_a_txn_that_writes_sorts_only_values_that_fit(self):
        member = self.with_large(0, values=62)

        def sort(prefix):
            return member.txn(put_op("key"), {"request_range": span(prefix) | {"sort_target": "VALUE", "limit": 1}})

        self.assertIn("outside of the txn", refusal(sort, "large/").message)
        self.assertIsNone(member.get("key"))
        member.put("small/a")
        sort("small/")

    def test_a_txn_keeps_and_returns_only_values_that_fit(self):
        member = self.with_large(17, values=32)
        kept = [put_op(f"large/{number:02}", "", ignore_value=True) for number in range(16)]
        self.assertIn("memory limit", refusal(member.txn, *kept).message)
        member.txn(*kept[:3])
        replaced = [put_op(f"large/{number:02}", "new", prev_kv=True) for number in range(32)]
        self.assertEqual(len(member.call("kv/txn", success=replaced[:2])["responses"]), 2)
        self.assertEqual(refusal(member.txn, *replaced).status, 503)
        self.assertEqual(member.get("large/31").value, member.get("large/00").value)

    def test_concurrent_deletes_of_long_names_take_turns(self):
        member = self.with_large(75, limit=128 * MIB)

        def delete(client):
            return until(lambda: self.delete_names(member, 3 * client, 3), "the delete passes", tolerate=RequestFailed)

        self.assertEqual(len(at_once(25, delete)), 25)
        member.kill()
        self.assertEqual(member.run().count("long/"), 0)

    def test_many_polls_read_large_revisions_from_the_history(self):
        member = self.with_large(77, limit=512 * MIB)
        first = member.revision()
        for step in range(11):
            self.delete_names(member, 7 * step, 7)
        member.stop()
        member.group.set_limit(128 * MIB)
        member.run()

        def poll(client):
            events = json.loads(member.request("GET", f"/kv/long/?watch&since={first}&wait=1"))["events"]
            self.assertEqual([event["key"] for event in events], [name_of(number) for number in range(7)])
            return client

        for _ in range(3):
            self.assertTrue(at_once(20, poll))

    def test_many_clients_list_users(self):
        member, users = self.with_large(20), 0
        while not refusal(member.call, "auth/user/add", name=f"{users}".ljust(1024), options={"no_password": True}):
            users += 1
        self.assertEqual(set(at_once(20, lambda _: len(member.call("auth/user/list")["users"]))), {users})

    def test_many_clients_download_snapshots_slowly(self):
        member = self.with_large(20, values=20)
        with contextlib.closing(self.crowd(member.port)) as crowd:
            for _ in range(150):
                crowd.unread(request("POST", "/v3/maintenance/snapshot", b"{}"))
                with contextlib.suppress(OSError):
                    crowd.sockets[-1].recv(1)
        member.wait_until_clients_have_left()
        self.assertGreater(len(member.request("POST", "/v3/maintenance/snapshot", b"{}")), 40 * VALUE_BYTES)
