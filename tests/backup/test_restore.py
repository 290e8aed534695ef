"""Tests restores from a directory: formats, encryption, timelines, and damaged objects."""

import json
import shutil

from kit.client import Json, until
from kit.launcher import Unavailable, form_cluster
from store import REVISION_JUMP_MIN, Member, leader_of, revgate
from support import Scenario, run


class Restore(Scenario):
    def test_other_tools_decrypt_and_restore_a_snapshot(self) -> None:
        identity, recipient = self.new_identity()
        member = self.member(f"--backup-recipient={recipient}")
        flags = [member.command.pop(), member.command.pop()]
        revision = member.run().put("key", "secret")
        member.stop()
        member.command += flags
        member.run()
        self.backup.wait_for(revision)
        [snapshot] = self.objects("snapshots")
        file, target = self.work / "snapshot.db", self.new_path()
        file.write_bytes(run("zstd", "-d", data=run("age", "-d", "-i", identity, snapshot)))
        run("etcdutl", "snapshot", "restore", file, "--data-dir", target)
        status = json.loads(run("etcdutl", "snapshot", "status", target / "member/snap/db", "--write-out=json"))
        self.assertEqual((status["revision"], status["totalKey"]), (revision, 1))

    def test_an_encrypted_backup_needs_its_identity(self) -> None:
        identity, recipient = self.new_identity()
        member = self.started(f"--backup-recipient={recipient}")
        self.save(member, "key")
        for path in self.objects("*"):
            self.assertTrue(run("zstd", "-d", data=run("age", "-d", "-i", identity, path)), path)
        self.assertIn("--identity", self.refused_restore())
        self.assertIn("once for each key", self.refused_restore("--identity", self.new_identity()[0]))
        restored = self.backup.command("restore", "--identity", identity, "--data-dir", self.new_path())
        self.assertIn("add --backup-url, and --backup-recipient", restored.stdout)
        self.backup.command("verify", "--identity", identity)
        self.assertEqual(self.restored_pairs("--identity", identity), member.pairs())

    def test_current_values_keep_their_times_through_compactions_and_a_restore(self) -> None:
        def entries(member: Member) -> list[Json]:
            return [json.loads(member.request("GET", f"/kv/{key}?meta")) for key in ("in-snapshot", "in-changes")]

        member = self.member()
        backup_flag = member.command.pop()
        member.run().put("in-snapshot")
        member.compact(member.put("other"))
        member.stop()
        member.command.append(backup_flag)
        self.backup.wait_for(member.run().revision())
        member.put("in-changes")
        member.compact(self.save(member, "other"))
        self.save(member, "other")
        expected = entries(member)
        self.assertTrue(all("time" in entry for entry in expected), expected)
        for flags in [], ["--keep-revision"]:
            with self.backup.restored(self.new_path(), *flags) as restored:
                restored.compact(restored.put("other"))
                self.assertEqual(entries(restored), expected)

    def test_a_restored_cluster_begins_a_new_timeline(self) -> None:
        old = self.started()
        target = old.put("key", "kept")
        last = self.save(old, "key", "abandoned")
        kept, abandoned = old.pairs(target), old.pairs()
        old.kill()
        [first] = self.backup.timelines()
        members = [self.member() for _ in range(3)]
        form_cluster(members)
        for member in members:
            self.backup.command("restore", "--revision", target, f"--name={member.name}", *member.identity())
        for member in members:
            member.start()
        leader = leader_of(members)
        self.assertEqual([until(member.pairs, "the member responds") for member in members], [kept] * 3)
        self.assertGreaterEqual(leader.revision(), last + REVISION_JUMP_MIN)
        self.assertEqual(leader.pairs(target), kept)
        with self.assertRaisesRegex(Unavailable, "compacted"):
            leader.pairs(last)
        self.save(leader, "new")
        unchanged, second = self.backup.timelines()
        self.assertEqual(unchanged, first)
        self.assertNotEqual(second["timeline"], first["timeline"])
        self.assertEqual(self.restored_pairs(), leader.pairs())
        self.assertEqual(self.restored_pairs("--timeline", first["timeline"]), abandoned)

    def test_uploads_continue_after_the_jump_of_a_forced_cluster(self) -> None:
        member = self.started()
        before = self.save(member, "key", "before")
        pairs = member.pairs()
        member.kill()
        member.command.append("--force-new-cluster")
        self.assertGreater(self.save(member.run(), "key", "after"), before + REVISION_JUMP_MIN)
        self.assertEqual((len(self.backup.timelines()), member.metric("gaps_total")), (1, 0))
        self.assertEqual((self.restored_pairs(), self.restored_pairs("--revision", before)), (member.pairs(), pairs))
        self.refused_restore("--revision", before + 1)
        self.backup.command("verify")
        self.assertNotIn("lacks", revgate("log", "--from", self.backup.url, "--endpoint", member.url).stderr)

    def test_uploads_continue_after_a_restore_to_an_older_revision(self) -> None:
        old = self.started()
        target = old.put("key", "kept")
        old.put("key", "abandoned")
        self.save(old, "key", "abandoned too")
        old.kill()
        member = self.member()
        self.backup.command("restore", "--revision", target, "--keep-revision", *member.identity())
        self.assertEqual(member.run().put("new"), target + 1)
        until(lambda: len(self.backup.timelines()) == 2, "a new timeline begins")
        self.backup.wait_for(target + 1)
        self.assertEqual(self.restored_pairs(), member.pairs())

    def test_restores_authentication_and_the_ttl_of_leases(self) -> None:
        member = self.started()
        member.call("lease/grant", ID=7, TTL=3600)
        member.put("leased", lease=7)
        member.call("auth/user/add", name="root", password="old")
        member.call("auth/user/grant", user="root", role="root")
        member.call("auth/user/changepw", name="root", password="new")
        member.call("auth/enable")
        log_in(member, "new")
        self.save(member, "key")
        with self.backup.restored(self.new_path()) as restored:
            self.assertRaises(Unavailable, restored.pairs)
            self.assertRaises(Unavailable, log_in, restored, "old")
            log_in(restored, "new")
            self.assertEqual(restored.pairs(), member.pairs())
            self.assertEqual(restored.call("lease/timetolive", ID=7)["grantedTTL"], "3600")

    def test_reverts_a_folder_after_a_compaction(self) -> None:
        member = self.started()
        target = member.put("app/name", "shop")
        member.put("app/name", "wrong")
        member.put("app/debug")
        self.save(member, "other", "kept")
        member.compact_all()
        source = ("--revision", target, "--from", self.backup.url, "--endpoint", member.url)
        self.assertEqual(json.loads(revgate("export", "app/", *source).stdout)["value"], "shop")
        changes = revgate("diff", "app/", "--keys-only", *source).stdout
        self.assertEqual(changes.split(), ["created", "app/debug", "changed", "app/name"])
        revgate("revert", "app/", "--yes", *source)
        self.assertEqual(
            {key: pair.value for key, pair in member.pairs().items()}, {"app/name": b"shop", "other": b"kept"}
        )

    def test_names_a_damaged_object_and_restores_up_to_it(self) -> None:
        member = self.started()
        intact = self.save(member, "first")
        count = len(self.objects("changes"))
        self.save(member, "second")
        self.save(member, "third")
        member.kill()
        victim, later = self.objects("changes")[count], self.objects("changes")[-1]
        content, middle = victim.read_bytes(), victim.stat().st_size // 2
        damages = {
            "flipped": lambda: victim.write_bytes(
                content[:middle] + bytes([content[middle] ^ 1]) + content[middle + 1 :]
            ),
            "truncated": lambda: victim.write_bytes(content[:-1]),
            "empty": lambda: victim.write_bytes(b""),
            "replaced": lambda: shutil.copy(later, victim),
            "missing": victim.unlink,
        }
        for name, damage in damages.items():
            with self.subTest(name):
                damage()
                report, error = self.backup.command("verify", status=1), self.refused_restore()
                self.assertRegex(error, rf"revision {intact}\b")
                if victim.exists():
                    self.assertIn(victim.name, report.stdout + report.stderr)
                self.assertEqual(list(self.restored_pairs("--revision", intact)), ["first"])


def log_in(member: Member, password: str) -> None:
    member.headers["Authorization"] = member.call("auth/authenticate", name="root", password=password)["token"]
