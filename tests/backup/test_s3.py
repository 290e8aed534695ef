"""Tests the backup against MinIO: credentials, large snapshots, and buckets that fail."""

import random

from kit.bucket import ACCESS_KEY, REGION, SECRET_KEY
from kit.client import until
from store import COMMAND_POLL_SECONDS, Member, revgate
from support import BucketScenario

LARGE_VALUES = 40
LARGE_VALUE_BYTES = 1 << 20


class S3(BucketScenario):
    def diagnosis(self, member: Member) -> str:
        """Checks that a member with a failing backup accepts writes. Returns the output of `doctor`."""
        until(lambda: member.metric("failures_total"), "an upload has failed")
        self.assertEqual([member.put("key"), member.put("key")], [2, 3])

        def finding() -> str:
            done = revgate("doctor", "--endpoint", member.url, status=None)
            return done.stdout if done.returncode == 1 and "backup" in done.stdout else ""

        return until(finding, "doctor reports the backup", COMMAND_POLL_SECONDS)

    def test_uploads_a_large_snapshot_in_parts(self) -> None:
        member, rng = self.member(), random.Random(0)
        flag = member.command.pop()
        member.run()
        for number in range(LARGE_VALUES):
            revision = member.put(f"large/{number}", rng.randbytes(LARGE_VALUE_BYTES))
        member.stop()
        member.command.append(flag)
        member.run()
        self.backup.wait_for(revision)
        until(lambda: any(upload.is_multipart for upload in self.proxy.uploads), "an upload in parts is complete")
        self.backup.command("verify")
        self.assertTrue(self.restored_pairs() == member.pairs(), "the restored keys differ")

    def test_reads_credentials_of_a_profile_from_files(self) -> None:
        credentials, config = self.work / "credentials", self.work / "config"
        credentials.write_text(
            "[default]\naws_access_key_id = wrong\naws_secret_access_key = wrong\n\n"
            f"[store]\naws_access_key_id = {ACCESS_KEY}\naws_secret_access_key = {SECRET_KEY}\n"
        )
        config.write_text(f"[profile store]\nregion = {REGION}\n")
        env = self.backup.env
        del env["AWS_ACCESS_KEY_ID"], env["AWS_SECRET_ACCESS_KEY"], env["AWS_REGION"]
        env |= {"AWS_SHARED_CREDENTIALS_FILE": str(credentials), "AWS_CONFIG_FILE": str(config), "AWS_PROFILE": "store"}
        member = self.started()
        self.save(member, "key")
        self.assertEqual(self.restored_pairs(), member.pairs())

    def test_wrong_credentials_do_not_stop_writes_and_are_reported(self) -> None:
        self.backup.env["AWS_SECRET_ACCESS_KEY"] = secret = "not-the-right-secret"
        member = self.member().run()
        report = self.diagnosis(member)
        self.assertRegex(report, "SignatureDoesNotMatch|credentials")
        self.assertNotIn(secret, report + member.log_text())
        self.backup.command("verify", status=2)

    def test_a_missing_bucket_does_not_stop_writes_and_is_reported(self) -> None:
        self.backup.url = "s3://created-later/store"
        member = self.member().run()
        self.assertRegex(self.diagnosis(member), "NoSuchBucket|does not exist")
        self.minio.request("PUT", "/created-later")
        self.backup.wait_for(member.revision())
        self.assertEqual(self.restored_pairs(), member.pairs())

    def miss_changes(self, compacts: bool) -> tuple[Member, int]:
        """Restarts a member whose last changes are not in the bucket. Returns the first revision of them."""
        member = self.started()
        self.save(member, "before")
        self.proxy.fail("refuse")
        missed = member.put("missed", "first")
        member.put("missed", "second")
        member.put("missed", "third")
        if compacts:
            member.compact_all()
        member.kill()
        self.proxy.drain()
        self.proxy.recover()
        self.save(member.run(), "after")
        return member, missed

    def test_continues_from_the_history_after_a_restart(self) -> None:
        member, missed = self.miss_changes(compacts=False)
        self.assertEqual(self.backup.ranges(), [(1, member.revision())])
        self.assertEqual(member.metric("gaps_total"), 0)
        self.assertEqual(self.restored_pairs("--revision", missed), member.pairs(missed))

    def test_reports_a_gap_and_closes_it_with_a_snapshot(self) -> None:
        member, missed = self.miss_changes(compacts=True)
        before, after = self.backup.ranges()
        self.assertEqual((before, after[1]), ((1, missed - 1), member.revision()))
        self.assertEqual(member.metric("gaps_total"), 1)
        self.assertIn("gap", member.log_text())
        self.backup.command("verify", status=1)
        self.refused_restore("--revision", missed)
        self.assertEqual(list(self.restored_pairs("--revision", missed - 1)), ["before"])
        self.assertEqual(self.restored_pairs(), member.pairs())
