"""Tests requests that copy many long names, on a member whose memory for keys is full."""

import itertools
import json
import re
import subprocess

from kit.client import b64, refusal, span, until
from limited import MIB, REVGATE, Scenario

DELETED_MAX = re.compile(r"it deletes more than (\d+) keys, which is the most that fits into the memory")


def fill(member, name_bytes, **fields):
    """Writes keys until one is refused, and returns their names."""
    names = []
    while not refusal(member.put, name := f"long/{len(names):06}".ljust(name_bytes, "k"), **fields):
        names.append(name)
    return names


class LongNames(Scenario):
    def test_a_delete_is_refused_if_its_names_do_not_fit_and_passes_in_steps(self):
        for name_bytes in (25_000, 1_000_000):
            with self.subTest(name_bytes):
                member = self.member(64 * MIB, f"--backup-url=file://{self.work}/backup{name_bytes}").run()
                names = fill(member, name_bytes)
                everything = span("long/")
                refusals = [
                    refusal(member.call, "kv/deleterange", **everything),
                    refusal(member.call, "kv/deleterange", **everything, prev_kv=True),
                    refusal(member.call, "kv/txn", failure=[{"request_delete_range": everything}]),
                ]
                for each in refusals:
                    self.assertRegex(each.message, DELETED_MAX)
                self.assertEqual(member.count("long/"), len(names))
                self.delete_in_steps(member, names)
                member.kill()
                self.assertEqual(member.run().count("long/"), 0)

    def delete_in_steps(self, member, names):
        """Deletes as many keys at a time as the last refusal has named, and polls for each change."""
        step = len(names)
        while names:
            end = names[step].rstrip("k") if step < len(names) else "long0"
            if refused := refusal(member.call, "kv/deleterange", key=b64("long/"), range_end=b64(end)):
                [named] = DELETED_MAX.findall(refused.message)
                self.assertLess(int(named), step)
                step = int(named)
                continue
            poll = member.request("GET", f"/kv/long/?watch&since={member.revision() - 1}&wait=1")
            self.assertEqual([event["key"] for event in json.loads(poll)["events"]], names[:step])
            names = names[step:]

    def test_the_keys_of_a_lease_are_neither_listed_nor_deleted_at_once_if_they_do_not_fit(self):
        member = self.member(128 * MIB).run()
        lease, small = member.grant(), member.grant()
        member.put("small", lease=small)
        fill(member, 100_000, lease=lease)
        self.assertIn("omit `keys`", refusal(member.call, "lease/timetolive", ID=lease, keys=True).message)
        self.assertRegex(refusal(member.call, "lease/revoke", ID=lease).message, DELETED_MAX)
        self.assertEqual(len(member.call("lease/timetolive", ID=small, keys=True)["keys"]), 1)
        self.assertGreater(member.granted_ttl(lease), 0)

    def test_a_lease_expires_in_steps_if_its_names_do_not_fit(self):
        member = self.member(128 * MIB).run()
        lease = member.grant(6)
        for number in itertools.count():
            self.assertTrue(member.renew(lease))
            if refusal(member.put, f"long/{number:06}".ljust(100_000, "k"), lease=lease):
                break
        until(lambda: member.count("long/") == 0, "the keys have expired")
        self.assertIn("revoking it in several revisions", member.log_text())

    def test_a_sorted_range_is_sent_in_pieces_even_if_its_estimate_exceeds_the_memory(self):
        member = self.member(128 * MIB).run()
        names = fill(member, 10_000)
        found = member.call("kv/range", **span("long/"), keys_only=True, sort_target="VALUE")
        self.assertEqual([kv["key"] for kv in found["kvs"]], [b64(name) for name in names])

    def test_du_shows_a_folder_whose_names_are_too_long_to_list(self):
        member = self.member(64 * MIB).run()
        member.put("long/".ljust(10_000, "k"))
        command = [REVGATE, "du", "long/", "--json", "--endpoint", member.url]
        self.assertEqual(json.loads(subprocess.check_output(command, env=member.env))["keys"], 1)
