"""Tests the largest copies and the longest transactions that a member with little memory accepts."""

import contextlib
import json
import re
from concurrent.futures import ThreadPoolExecutor

from kit.client import Refused, RequestFailed, refusal, until
from limited import INSUFFICIENT_STORAGE, MIB, Scenario

TOO_LARGE = 413
UNAVAILABLE = 503
WATCHERS = 5


def transact(member, steps, conditions=()):
    return json.loads(member.request("POST", "/kv", json.dumps({"if": conditions, "do": steps}).encode()))


def patiently(member, steps, conditions=()):
    """Repeats a transaction while the member is overloaded."""

    def attempt():
        try:
            return transact(member, steps, conditions)
        except Refused as error:
            if error.status != UNAVAILABLE:
                raise
            return None

    return until(attempt, "the member takes the transaction")


def fill(member, folder, keys, value_bytes):
    """Writes keys in ascending order, and returns the revision and the number of keys after each transaction."""
    batch, states = min(2_000, max(1, 500_000 // value_bytes)), []
    for first in range(0, keys, batch):
        puts = [{"put": f"{folder}{number:07}", "value": "v" * value_bytes} for number in range(first, first + batch)]
        states.append((patiently(member, puts)["revision"], first + batch))
    return states


class Copies(Scenario):
    def copy_the_most_that_fits(self, limit, keys, value_bytes):
        member = self.member(limit, f"--backup-url=file://{self.work}/backup").run()
        states = fill(member, "a/", keys, value_bytes)
        refused = refusal(transact, member, [{"copy": "a/", "to": "b/"}])
        self.assertEqual((refused.status, member.revision()), (TOO_LARGE, states[-1][0]))
        keys_max = int(re.findall(r"holds about (\d+) such changes", str(refused))[0])
        revision, count = max(state for state in states if state[1] < keys_max)
        path = f"/kv/b/?watch&since={member.revision()}&wait=60"

        def watch():
            # The member closes the connections that have borrowed the memory of the copy.
            return until(lambda: member.request("GET", path), "the watch gets the revision", tolerate=RequestFailed)

        with ThreadPoolExecutor(WATCHERS) as pool:
            polls = [pool.submit(watch) for _ in range(WATCHERS)]
            result = transact(member, [{"copy": "a/", "to": "b/", "revision": revision}])
            self.assertEqual(result["results"], [{"created": count, "updated": 0, "deleted": 0}])
            self.assertEqual([len(json.loads(poll.result())["events"]) for poll in polls], [count] * WATCHERS)
        member.kill()
        self.assertEqual(member.run().count("b/"), count)

    def test_small_values(self):
        self.copy_the_most_that_fits(128 * MIB, 100_000, 100)

    def test_values_that_fill_half_a_page(self):
        self.copy_the_most_that_fits(128 * MIB, 20_000, 2_100)

    def test_large_values(self):
        self.copy_the_most_that_fits(128 * MIB, 40, 1_000_000)

    def test_the_lowest_limit(self):
        self.copy_the_most_that_fits(64 * MIB, 10_000, 1_000)

    def test_concurrent_copies_take_turns(self):
        member = self.member(128 * MIB).run()
        fill(member, "a/", 8, 1_000_000)
        with ThreadPoolExecutor(20) as pool:
            list(pool.map(lambda client: patiently(member, [{"copy": "a/", "to": f"b/{client}/"}]), range(20)))
        self.assertEqual(member.count("b/"), 20 * 8)

    def test_many_clients_send_the_longest_transaction(self):
        member = self.member(128 * MIB).run()
        conditions = [{"key": f"{number}", "exists": False} for number in range(10_000)]
        steps = [{"delete": f"{number}"} for number in range(10_000)]

        def attempt(_):
            with contextlib.suppress(Refused):
                return len(transact(member, steps, conditions)["results"])

        with ThreadPoolExecutor(40) as pool:
            self.assertEqual(set(pool.map(attempt, range(40))) - {None}, {10_000})

    def test_a_copy_beyond_the_storage_quota_stops_no_other_writer(self):
        member = self.member(256 * MIB, f"--quota-backend-bytes={20 * MIB}").run()
        fill(member, "a/", 12, 1_000_000)
        self.assertEqual(refusal(transact, member, [{"copy": "a/", "to": "b/"}]).status, INSUFFICIENT_STORAGE)
        self.assertFalse(member.call("maintenance/alarm").get("alarms"))
        member.put("other")
