"""Tests that a backup has the changes of a copy and of a move, each in one revision."""

import json

from support import Scenario

KEYS = 6_000
VALUE = "v" * 200


class Copies(Scenario):
    def test_restores_the_state_after_each_copy_and_move(self) -> None:
        member = self.started()

        def transact(steps):
            return json.loads(member.request("POST", "/kv", json.dumps({"do": steps}).encode()))["revision"]

        self.save(member, "b/surplus")
        transact([{"put": f"a/{number}", "value": VALUE} for number in range(KEYS)])
        steps = [{"copy": "a/", "to": "b/", "replace": True}, {"move": "b/", "to": "c/"}]
        revisions = [transact([step]) for step in steps]
        self.backup.wait_for(revisions[-1])
        for revision in revisions:
            self.assertEqual(len(member.pairs(revision)), 2 * KEYS)
            self.assertEqual(self.restored_pairs("--revision", revision), member.pairs(revision))
        self.backup.command("verify")
