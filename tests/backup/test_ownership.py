"""Tests several stores with one URL: which timeline a restore selects, and which one the retention deletes."""

import shutil

from store import Member, until
from support import SHORT_RETENTION, Scenario


class SharedUrl(Scenario):
    def setUp(self) -> None:
        super().setUp()
        self.original = self.started()
        self.save(self.original, "owner", "original")

    def check_coexistence(self, second: Member, is_related: bool = True) -> None:
        objects = set(self.objects("*"))
        second.run().upload("owner", "second")
        self.original.upload("later")
        self.outlast_retention(second)
        self.assertLessEqual(objects, set(self.objects("*")))
        self.original.wait_for_finding("backup_shared", second.timeline())
        second.wait_for_finding("backup_shared", self.original.timeline())
        expected = {member.timeline(): member.pairs() for member in (self.original, second)}
        error = self.refused_restore()
        self.assertIn("--timeline", error)
        self.backup.command("verify", "--restore", status=1)
        for timeline, pairs in expected.items():
            self.assertIn(timeline, error)
            self.assertEqual(self.restored_pairs("--timeline", timeline), pairs)
        second.stop()
        self.original.upload("last")
        # The stop of the original writes its next marker at once.
        pairs = self.original.pairs()
        self.original.stop()
        if is_related:
            self.assertEqual(self.restored_pairs(), pairs)
            self.backup.command("verify", "--restore")
        else:
            self.assertIn("--timeline", self.refused_restore())

    def test_a_second_cluster_neither_deletes_nor_hides_the_backup(self) -> None:
        self.check_coexistence(self.member(SHORT_RETENTION), is_related=False)

    def test_a_drill_neither_deletes_nor_hides_the_backup(self) -> None:
        drill = self.member(SHORT_RETENTION)
        self.backup.command("restore", *drill.identity())
        self.check_coexistence(drill)

    def test_a_copied_data_directory_neither_deletes_nor_hides_the_backup(self) -> None:
        copy = self.member(SHORT_RETENTION)
        self.original.stop()
        shutil.copytree(self.original.data_dir, copy.data_dir)
        self.original.run()
        self.check_coexistence(copy)

    def test_a_restore_replaces_an_original_that_was_stopped_late_once_it_has_a_change(self) -> None:
        restored = self.member()
        self.backup.command("restore", *restored.identity())
        restored.run().upload("owner", "restored")
        self.original.stop()
        self.assertIn("--timeline", self.refused_restore())
        restored.upload("later")
        pairs = restored.pairs()
        restored.stop()
        self.assertEqual(self.restored_pairs(), pairs)
        self.assertIn("--timeline", self.backup.command("restore", *self.reset(self.original), status=1).stderr)

    def test_a_drill_that_outlasts_a_lost_original_does_not_replace_it(self) -> None:
        drill = self.member()
        self.backup.command("restore", *drill.identity())
        drill.run().upload("owner", "drill")
        # The final marker of this stop shows that both have run together.
        self.original.stop()
        self.original.run().upload("later")
        self.original.kill()
        drill.upload("later")
        drill.stop()
        self.assertIn("--timeline", self.refused_restore())

    def reset(self, member: Member) -> list[str]:
        shutil.rmtree(member.data_dir)
        return member.identity()


class Predecessor(Scenario):
    def setUp(self) -> None:
        super().setUp()
        self.old = self.started(SHORT_RETENTION)
        self.save(self.old, "key")

    def successor(self, *flags: str) -> Member:
        member = self.member(SHORT_RETENTION)
        self.backup.command("restore", *member.identity(), *flags)
        return member.run()

    def test_a_stopped_predecessor_is_deleted_after_the_retention(self) -> None:
        self.old.stop()
        member = self.successor()
        member.upload("new")
        until(lambda: not self.objects("*", self.old.timeline()), "the predecessor is deleted")
        self.assertNotIn("backup_shared", member.findings())
        pairs = member.pairs()
        member.stop()
        self.assertEqual(self.restored_pairs(), pairs)

    def test_a_killed_predecessor_stays(self) -> None:
        self.old.kill()
        objects = self.objects("*")
        self.outlast_retention(self.successor())
        self.assertEqual(self.objects("*", self.old.timeline()), objects)
        self.assertEqual(list(self.restored_pairs("--timeline", self.old.timeline())), ["key"])

    def test_an_unrelated_cluster_keeps_the_backup_of_a_stopped_one(self) -> None:
        self.old.stop()
        objects = self.objects("*")
        self.outlast_retention(self.member(SHORT_RETENTION).run())
        self.assertEqual(self.objects("*", self.old.timeline()), objects)

    def test_a_lost_timeline_is_not_replaced_with_its_predecessor(self) -> None:
        self.old.kill()
        member = self.successor()
        self.outlast_retention(member)
        timeline = member.timeline()
        member.stop()
        shutil.rmtree(self.folder / timeline)
        self.assertIn(timeline, self.refused_restore())
        self.backup.command("verify", status=1)
        for marker in self.folder.glob(f"markers/*{timeline}*"):
            marker.unlink()
        self.assertEqual(list(self.restored_pairs()), ["key"])

    def test_a_restore_of_the_lost_cluster_does_not_take_the_timeline_of_another(self) -> None:
        self.old.kill()
        self.successor("--initial-cluster-token=drill").upload("drill")
        shutil.rmtree(self.old.data_dir)
        self.assertIn("--timeline", self.backup.command("restore", *self.old.identity(), status=1).stderr)
