"""Tests that a move leaves etcd as it was, and leads back to each version of etcd."""

import json
import re
import shlex
from pathlib import Path

from kit.client import ALL_KEYS, Client, b64, put_op, refusal, until
from kit.relay import Relay
from servers import ETCD_MINOR, ETCDUTL, REVGATE, ROOT_PASSWORD, SINGLE_ETCD, Etcd, Revgate, Server, execute
from support import Scenario, central, write_history

NOSPACE = {"alarm": "NOSPACE", "memberID": 1234}
ROOT = f"root:{ROOT_PASSWORD}"
PAGE = Path(__file__).parents[2] / "docs/moving-from-etcd.md"


def commands_back() -> list[list[str]]:
    """Returns the commands that the manual gives for this version of etcd."""
    rows = re.findall(r"^\| ([\d., ]+) \| (.*) \|$", PAGE.read_text(), re.MULTILINE)
    [cell] = [cell for versions, cell in rows if f"3.{ETCD_MINOR}" in versions]
    return [shlex.split(command) for command in re.findall("`(.*?)`", cell)]


class RoundTrip(Scenario):
    def abort_at(self, step: str, member: Revgate, relay: Relay, meanwhile=lambda: None) -> None:
        """Holds the responses of etcd from a step of `finish` on, and aborts."""
        logged, before = len(member.log_text()), member.migration()["abort_index"]

        def has_begun(*_: int) -> bool:
            return bool(re.search(f"step.{{1,3}}{step}", member.log_text()[logged:]))

        relay.hold_responses(has_begun)
        finishing = self.in_background(refusal, member.finish)
        until(has_begun, f"the step {step} has begun")
        meanwhile()
        aborting = self.in_background(member.abort)
        until(lambda: member.migration()["abort_index"] > before, "the abort has arrived")
        relay.mend()
        aborting.result()
        self.assertIsNotNone(finishing.result(), f"finish has succeeded after an abort at {step}")

    @central
    def test_aborts_at_each_step_finishes_and_goes_back(self) -> None:
        etcd = self.etcd()
        etcd.compact(write_history(etcd, "old"))
        etcd.add_user("alice", "first", READWRITE="app/")
        etcd.enable_auth()
        relay = self.relay(etcd)
        member = self.follower(relay, f"--follow-user={ROOT}")
        member.log_in("root", ROOT_PASSWORD)
        for step in ("verify", "hold", "freeze", "import"):
            self.abort_at(step, member, relay)
            self.assert_follows(member, etcd)
            self.assertEqual(etcd.alarms(), [])
        member.finish()
        self.refused("has taken over", member.abort)
        self.assert_took_over(member, etcd)
        write_history(member, "app")

        file, back = self.new_path("revgate.db"), self.closing(Etcd(self.new_path("back"), *SINGLE_ETCD))
        member.cli("snapshot", "save", file, f"--user={ROOT}")
        paths = {"revgate.db": file, "etcd.data": back.data_dir, ETCDUTL.name: ETCDUTL}
        for words in commands_back():
            execute(*(paths.get(word, word) for word in words), *(back.identity() if "restore" in words else ()))
        back.run().log_in("root", ROOT_PASSWORD)
        self.assert_copies(member, back)
        self.assertEqual(back.leases(), member.leases())
        revision = back.as_user("alice", "first").put("app/back")
        back.stop()
        self.assertEqual(back.run().as_user("alice", "first").get("app/back").mod_revision, revision)

    @central
    def test_does_not_begin_during_an_alarm_of_etcd(self) -> None:
        etcd = self.etcd()
        member = self.follower(etcd)
        etcd.call("maintenance/alarm", action="ACTIVATE", **NOSPACE)
        self.refused("NOSPACE", member.finish)
        self.refused("space", etcd.put, "key")
        for command in (["migrate", "status"], ["status"], ["doctor"]):
            until(lambda words=command: "NOSPACE" in member.cli(*words, status=None).stdout, f"{command} names it")

    @central
    def test_an_alarm_during_the_freeze_stays_in_effect(self) -> None:
        etcd, relay, member = self.relayed()
        self.abort_at("import", member, relay, lambda: etcd.call("maintenance/alarm", action="ACTIVATE", **NOSPACE))
        self.assertEqual(etcd.alarms(), [("NOSPACE", 1234)])
        self.refused("space", etcd.put, "key")

    @central
    def test_reports_the_end_of_the_freeze_until_etcd_is_gone(self) -> None:
        etcd = self.etcd()
        member = self.follower(etcd)
        member.finish()
        [(kind, owner)] = etcd.alarms()
        if ETCD_MINOR < 6:
            etcd.call("maintenance/alarm", action="ACTIVATE", **NOSPACE)
        else:
            etcd.call("maintenance/alarm", action="DEACTIVATE", alarm=kind, memberID=owner)
        for _ in ("before a restart", "after it"):
            until(lambda: "freeze has ended" in str(member.migration()["problem"]), "the member reports it")
            self.assertEqual(member.metric("revgate_follow_unfrozen"), 1)
            self.assertIn("no longer frozen", member.cli("doctor", status=None).stdout)
            member.stop()
            member.run()
        until(lambda: member.migration()["problem"], "the member reports it")
        etcd.kill()
        until(lambda: not member.migration()["problem"], "the report ends")

    @central
    def test_check_names_each_call_that_only_etcd_allows(self) -> None:
        etcd = self.etcd()
        etcd.add_user("alice", "first", READWRITE="app/", WRITE="inbox/")
        lease = etcd.grant()
        etcd.put("secret", lease=lease)
        etcd.enable_auth()
        member = self.follower(etcd, f"--follow-user={ROOT}")
        member.log_in("root", ROOT_PASSWORD)

        def allowed(server: Server) -> set[tuple[str, int]]:
            own = server.call("maintenance/status")["header"]["member_id"]
            calls = {
                "Compact": lambda c: c.compact(server.put("app/key")),
                "Alarm needs a login": Client.alarms,
                "disarm": lambda c: c.call("maintenance/alarm", action="DEACTIVATE", **NOSPACE),
                "Status": lambda c: c.call("maintenance/status"),
                "Defragment": lambda c: c.call("maintenance/defragment"),
                "Hash": lambda c: c.call("maintenance/hash"),
                "MoveLeader": lambda c: c.call("maintenance/transfer-leadership", targetID=own),
                "MemberList": lambda c: c.call("cluster/member/list"),
                "AuthStatus": lambda c: c.call("auth/status"),
                "UserList": lambda c: c.call("auth/user/list"),
                "LeaseGrant": Client.grant,
                "LeaseRevoke": lambda c: c.call("lease/revoke", ID=server.grant()),
                "LeaseLeases": Client.leases,
                "LeaseKeepAlive": lambda c: c.renew(lease),
                "LeaseTimeToLive": lambda c: c.granted_ttl(lease),
                "LeaseTimeToLive with keys": lambda c: c.call("lease/timetolive", ID=lease, keys=True),
                "nested": lambda c: c.txn({"request_txn": {"success": [{"request_range": ALL_KEYS}]}}),
                "prev_kv": lambda c: c.txn(put_op("inbox/key", prev_kv=True)),
                "a lease to write": lambda c: c.txn(put_op("app/key", lease=lease)),
                "sort order": lambda c: c.call("kv/range", key=b64("app/key"), sort_order=9),
            }
            clients = list(enumerate([Client(server.port), server.as_user("alice", "first")]))
            return {(name, n) for name, call in calls.items() for n, client in clients if not refusal(call, client)}

        report = json.loads(execute(REVGATE, "migrate", "check", etcd.url, f"--user={ROOT}", "--json").stdout)
        on_etcd = allowed(etcd)
        self.assertIn(("LeaseGrant", 1), on_etcd)
        self.assertEqual({name for name, _ in on_etcd - allowed(member) if name not in str(report)}, set())
