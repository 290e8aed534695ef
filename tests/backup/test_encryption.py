"""Tests that an encrypted backup gets no plain text, unless a flag allows it."""

from store import Backup, Member
from support import Scenario


class Encryption(Scenario):
    def setUp(self) -> None:
        super().setUp()
        self.identity, recipient = self.new_identity()
        self.original = self.started(f"--backup-recipient={recipient}")
        self.save(self.original, "secret")
        self.original.stop()

    def check_needs_the_flag(self, member: Member) -> None:
        objects = self.objects("*")
        member.run().put("refused")
        member.wait_for_finding("backup_failing", "--backup-recipient")
        member.stop()
        self.assertEqual(self.objects("*"), objects)
        self.assertTrue(all(timeline["encrypted"] for timeline in self.backup.timelines()))
        member.command.append("--backup-allow-plaintext")
        member.run().upload("allowed")
        self.assertFalse(self.backup.timelines()[-1]["encrypted"])
        self.assertEqual(self.restored_pairs(), member.pairs())

    def test_a_member_without_a_recipient_uploads_nothing(self) -> None:
        self.original.command.pop()
        self.check_needs_the_flag(self.original)

    def test_a_restored_store_without_a_recipient_uploads_nothing(self) -> None:
        member = self.member()
        self.backup.command("restore", "--identity", self.identity, *member.identity())
        self.check_needs_the_flag(member)

    def test_a_restored_store_without_a_recipient_uploads_nothing_to_another_url(self) -> None:
        source, self.folder = self.backup, self.new_path()
        self.backup = Backup(self.folder.as_uri())
        member = self.member()
        source.command("restore", "--identity", self.identity, *member.identity())
        self.check_needs_the_flag(member)
