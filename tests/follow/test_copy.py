"""Tests the first copy, the import of revisions, and what becomes of a store that follows."""

import json

from kit.client import ALL_KEYS, LONG_TTL, delete_op, put_op, refusal, span, until
from servers import REVGATE, Revgate, execute
from support import NO_LEADER, Scenario, central, long_only, write_history

MIB = 1 << 20


class Copy(Scenario):
    @central
    def test_the_first_copy_has_the_history_and_the_leases(self) -> None:
        etcd = self.etcd()
        compacted = write_history(etcd, "old") - 3
        etcd.compact(compacted)
        revision = write_history(etcd, "new")
        member = self.follower(etcd)
        self.assert_copies(member, etcd)
        for old in range(compacted, revision):
            self.assertEqual(member.records(revision=old), etcd.records(revision=old))
        self.refused("compacted", member.records, revision=compacted - 1)
        self.assertEqual(member.leases(), etcd.leases())
        ours, theirs = (server.call("maintenance/status")["header"]["cluster_id"] for server in (member, etcd))
        self.assertNotEqual(ours, theirs)
        until(lambda: member.migration()["equal_hash"], "the member has compared the hashes")
        status = member.wait_state("following")
        self.assertEqual(int(status["source_cluster_id"], 16), int(theirs))
        self.assertEqual((status["equal_hash"]["revision"], status["equal_hash"]["hash"]), (revision, etcd.hash()[0]))
        self.assertEqual(member.metric("revgate_follow_copies_total"), 1)
        until(lambda: not (member.data_dir / "member/etcd-snapshot").exists(), "the download is removed")

    @central
    def test_follows_an_empty_etcd(self) -> None:
        etcd = self.etcd()
        member = self.follower(etcd)
        self.assert_copies(member, etcd)
        self.assertEqual(member.put("first"), 2)
        self.assert_follows(member, etcd)

    @central
    def test_copies_an_etcd_that_is_compacted_at_a_deletion(self) -> None:
        etcd = self.etcd()
        write_history(etcd, "app")
        etcd.compact(etcd.delete("app/"))
        member = self.follower(etcd)
        self.assert_copies(member, etcd)
        self.assert_follows(member, etcd)
        self.assertEqual(member.finish()["state"], "finished")

    def test_copies_an_etcd_with_a_bumped_revision(self) -> None:
        etcd = self.etcd()
        write_history(etcd, "app")
        etcd.restore(etcd.save(), bump=1_000_000_000)
        member = self.follower(etcd)
        self.assert_copies(member, etcd)
        self.assertGreater(member.put("new"), 1_000_000_000)
        self.assert_follows(member, etcd)
        self.assertEqual(member.finish()["state"], "finished")

    @central
    def test_copies_an_etcd_that_is_being_written(self) -> None:
        etcd = self.etcd()
        member = self.revgate(f"--follow={etcd.url}")
        start = self.in_background(member.run)
        while not start.done():
            write_history(etcd, "app")
        self.assert_copies(start.result(), etcd)

    @central
    def test_imports_revisions_and_compactions(self) -> None:
        etcd = self.etcd()
        member = self.follower(etcd)
        watch = self.watch(member, ALL_KEYS | {"prev_kv": True})
        for folder in ("one", "two", "one"):
            revision = write_history(etcd, folder)
        self.assertEqual(watch.wait_for(revision), etcd.history(2, revision))
        self.assert_copies(member, etcd)
        etcd.compact(revision - 1)
        self.assert_copies(member, etcd)
        self.refused("compacted", member.records, revision=revision - 2)
        self.assertEqual(member.metric("revgate_follow_copies_total"), 1)
        self.assertEqual(member.finish()["state"], "finished")

    @central
    def test_imports_a_revision_above_the_request_limit(self) -> None:
        etcd = self.etcd(f"--max-request-bytes={10 * MIB}")
        etcd.put("copied", b"c" * 2 * MIB)
        member = self.follower(etcd)
        etcd.txn(*(put_op(f"large/{n}", bytes([n]) * MIB) for n in range(5)), delete_op("copied"))
        revision = etcd.put("single", b"s" * 2 * MIB)
        until(lambda: member.revision() == revision, "the revisions are imported")
        # The gateway of etcd 3.4 cannot return all values in one response.
        self.assertEqual(member.hash(), etcd.hash())
        self.assertEqual([len(record.value) for record in member.records()], [MIB] * 5 + [2 * MIB])
        self.assertEqual(member.metric("revgate_follow_copies_total"), 1)

    @long_only
    def test_imports_a_delete_of_more_than_100000_keys_as_one_revision(self) -> None:
        etcd = self.etcd("--max-txn-ops=10000")
        for batch in range(21):
            until(lambda b=batch: etcd.txn(*(put_op(f"k/{b}/{n}", "") for n in range(4800))), "etcd stores the keys")
        member = self.follower(etcd)
        revision = etcd.revision() + 1
        # On a slow machine, etcd reports a timeout, and completes the delete nevertheless.
        refusal(etcd.delete, "k/")
        until(lambda: member.revision() >= revision, "the delete is imported")
        counts = [member.call("kv/range", **span("k/"), count_only=True, revision=r) for r in (revision - 1, revision)]
        self.assertEqual([int(reply.get("count", 0)) for reply in counts], [100_800, 0])
        self.assertEqual(member.revision(), revision)
        self.assertEqual(member.hash(), etcd.hash())
        self.assertEqual(member.metric("revgate_follow_copies_total"), 1)

    def test_refuses_calls_until_the_first_copy_is_complete(self) -> None:
        etcd = self.etcd()
        etcd.put("large", b"v" * MIB)
        relay = self.relay(etcd)
        relay.hold_responses(lambda delivered: delivered > MIB // 4)
        member = self.revgate(f"--follow={relay.url}").start_unready()
        until(lambda: relay.is_holding, "the download has begun")
        self.assertEqual(member.migration()["state"], "copying")
        self.assertFalse(member.is_ready())
        self.refused(NO_LEADER, member.records, serializable=True)
        self.refused(NO_LEADER, member.records)
        self.refused(NO_LEADER, member.put, "early")
        self.refused("", member.finish)
        relay.mend()
        member.wait_ready(member.is_ready)
        self.assertIsNone(member.get("early"))
        self.assert_follows(member, etcd)


class Store(Scenario):
    def test_a_store_with_its_own_data_refuses_to_follow(self) -> None:
        etcd, member = self.etcd(), self.revgate().run()
        member.put("own")
        records = member.records()
        member.stop()
        done = execute(*member.arguments(), f"--follow={etcd.url}", status=None)
        self.assertIn(done.returncode, (1, 2))
        self.assertIn("--follow", done.stderr)
        self.assertEqual(member.run().records(), records)
        self.assertEqual(member.migration()["state"], "none")

    def test_a_copy_accepts_no_write_without_the_flag(self) -> None:
        etcd = self.etcd()
        revision = write_history(etcd, "app")
        member = self.follower(etcd)
        member.stop()
        flag = member.command.pop()
        member.start()
        until(lambda: member.exit_code() is not None or member.request("GET", "/livez"), "the member is live or ends")
        if member.exit_code() is None:
            for write in (lambda: member.put("own"), lambda: member.delete("app/"), member.grant):
                self.refused("", write)
        else:
            self.assertIn("--follow", member.log_text().splitlines()[-1])
        member.stop()
        member.command.append(flag)
        self.assertEqual(member.run().revision(), revision)
        self.assert_follows(member, etcd)

    def assert_independent(self, restored: Revgate, source: Revgate) -> None:
        revision, records = source.revision(), source.records()
        self.assertEqual(restored.run().records(), records)
        self.assertEqual(restored.migration()["state"], "none")
        self.assertLessEqual({record.lease for record in records} - {0}, restored.leases())
        self.assertEqual(restored.put("own"), revision + 1)
        self.assertEqual(source.revision(), revision)

    def test_a_restored_snapshot_is_an_independent_store(self) -> None:
        etcd = self.etcd()
        write_history(etcd, "copied")
        member = self.follower(etcd)
        write_history(etcd, "imported")
        self.assert_copies(member, etcd)

        def restores_the_ttls() -> bool:
            restored, file = self.revgate(), self.new_path("snapshot")
            member.cli("snapshot", "save", file)
            execute(REVGATE, "snapshot", "restore", file, "--keep-revision", *restored.identity())
            self.assert_independent(restored, member)
            ttls = {lease: restored.granted_ttl(lease) for lease in restored.leases()}
            restored.stop()
            return ttls == dict.fromkeys(etcd.leases(), LONG_TTL)

        # Events do not contain the TTL of a lease, so it arrives later than the keys.
        until(restores_the_ttls, "a snapshot has the TTLs of etcd")

    def backed_up(self, url: str, revision: int) -> Revgate:
        """Waits until the backup has the revision, and returns a stopped member with its data."""

        def has_revision() -> bool:
            listing = json.loads(execute(REVGATE, "backup", "list", url, "--json", status=None).stdout or "{}")
            return any(r["last_revision"] >= revision for t in listing.get("timelines", []) for r in t["ranges"])

        until(has_revision, f"the backup has revision {revision}")
        restored = self.revgate()
        execute(REVGATE, "backup", "restore", url, "--keep-revision", *restored.identity())
        return restored

    def test_the_continuous_backup_restores_the_data_of_etcd(self) -> None:
        etcd, folder = self.etcd(), self.new_path("backup")
        folder.mkdir()
        revision = write_history(etcd, "copied")
        relay = self.relay(etcd)
        member = self.follower(relay, f"--backup-url={folder.as_uri()}")
        self.assert_independent(self.backed_up(folder.as_uri(), revision), member)
        self.assert_independent(self.backed_up(folder.as_uri(), write_history(etcd, "imported")), member)
        relay.cut()
        etcd.delete("copied/")
        etcd.compact(write_history(etcd, "missed"))
        relay.mend()
        self.assert_follows(member, etcd)
        self.assert_independent(self.backed_up(folder.as_uri(), etcd.revision()), member)
        member.finish()
        self.assert_independent(self.backed_up(folder.as_uri(), write_history(member, "after")), member)
