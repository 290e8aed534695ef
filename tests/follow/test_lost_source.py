"""Tests that a copy takes nothing from an etcd with another history, and can replace it."""

from collections.abc import Callable

from kit.client import Client, until
from servers import REVGATE, ROOT_PASSWORD, Etcd, Proxy, Revgate, execute
from support import Scenario, central, write_history
from test_faults import save

AS_ROOT = f"--follow-user=root:{ROOT_PASSWORD}"


class LostSource(Scenario):
    def assert_keeps(self, member: Revgate, records: list) -> None:
        until(lambda: "last one" in str(member.migration()["problem"]), "the member stops following")
        self.assertEqual(member.records(serializable=True), records)
        if member.headers:
            self.refused("user name is empty", Client(member.port).records, serializable=True)
            member.log_in("root", ROOT_PASSWORD)

    def protect(self, etcd: Etcd, member: Revgate) -> None:
        etcd.enable_auth()
        until(lambda: member.log_in("root", ROOT_PASSWORD) is None, "root can log in")

    @central
    def test_an_emptied_etcd_leaves_a_protected_copy_that_becomes_a_store(self) -> None:
        etcd = self.etcd()
        write_history(etcd, "app")
        member = self.follower(etcd, AS_ROOT)
        self.protect(etcd, member)
        records, leases = member.records(), member.leases()
        etcd.wipe()
        self.assert_keeps(member, records)
        file, store = self.new_path("copy.db"), self.revgate()
        member.cli("snapshot", "save", file, f"--user=root:{ROOT_PASSWORD}")
        execute(REVGATE, "snapshot", "restore", file, *store.identity())
        self.refused("user name is empty", store.run().records)
        store.log_in("root", ROOT_PASSWORD)
        self.assertEqual(store.records(), records)
        self.assertLessEqual(leases, store.leases())
        store.put("writable")

    def check_restore(self, lost: Callable[[Etcd], object], other: Callable[[Etcd], object]) -> None:
        """Lets the member copy the changes `lost`, and replaces them on etcd with the changes `other`."""
        etcd, relay, member = self.relayed(AS_ROOT)
        write_history(etcd, "app")
        etcd.add_user("root", ROOT_PASSWORD)
        saved = save(etcd, relay)
        lost(etcd)
        if etcd.headers:
            until(lambda: member.log_in("root", ROOT_PASSWORD) is None, "root can log in")
        records = until(member.records, "the member responds")
        relay.cut()
        etcd.headers = {}
        etcd.restore(saved)
        other(etcd)
        relay.mend()
        self.assert_keeps(member, records)

    @central
    def test_stops_if_only_the_last_deletion_differs(self) -> None:
        self.check_restore(lambda etcd: etcd.delete("app/a"), lambda etcd: (etcd.delete("app/z"), etcd.put("next")))

    @central
    def test_stops_if_only_authentication_is_lost(self) -> None:
        self.check_restore(
            lambda etcd: (etcd.call("auth/enable"), etcd.log_in("root", ROOT_PASSWORD)),
            lambda etcd: None,
        )

    def test_stops_if_a_restored_etcd_has_compacted_the_difference(self) -> None:
        self.check_restore(
            lambda etcd: etcd.put("lost"), lambda etcd: etcd.compact(max(etcd.put("app/a") for _ in range(5)))
        )

    def test_stops_if_an_emptied_etcd_is_ahead_and_compacted(self) -> None:
        def refill(etcd: Etcd) -> None:
            etcd.wipe()
            for _ in range(20):
                etcd.put("brief")
                etcd.delete("brief")
            etcd.compact(etcd.put("other"))

        self.check_restore(lambda etcd: etcd.put("lost"), refill)

    def test_an_emptied_etcd_with_other_users_locks_nobody_out(self) -> None:
        etcd, relay, member = self.relayed()
        write_history(member, "app")
        records = member.records()
        relay.cut()
        etcd.wipe()
        etcd.enable_auth()
        relay.mend()
        until(lambda: "another history refuses" in member.log_text(), "the member has judged the refusal")
        self.assertEqual(member.records(serializable=True), records)

    def test_stops_if_etcd_is_emptied_behind_a_proxy(self) -> None:
        etcd = self.etcd()
        member = self.follower(self.closing(Proxy(self.new_path("proxy"), etcd.url)).run())
        member.put("key")
        records = member.records()
        etcd.wipe()
        write_history(etcd, "other")
        self.assert_keeps(member, records)
