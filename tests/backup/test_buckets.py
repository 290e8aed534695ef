"""Tests buckets that differ from a plain MinIO: in their features, permissions and certificates."""

import contextlib
import ssl
from pathlib import Path

from kit.bucket import Forwarder, Proxy, s3_environment
from kit.client import until
from kit.launcher import HOST
from store import COMMAND_POLL_SECONDS, Backup
from support import SHORT_RETENTION, BucketScenario, run


def object_lock(request: Forwarder, _: bytes) -> bool:
    message = (
        "Content-MD5 OR x-amz-checksum- HTTP header is required for Put Object requests with Object Lock parameters"
    )
    is_checked = request.has_checksum() or "content-md5" in request.headers
    return request.command == "PUT" and not is_checked and request.reject(400, "InvalidRequest", message)


def no_bulk_deletes_or_checksums(request: Forwarder, _: bytes) -> bool:
    return (request.is_bulk_delete() or request.has_checksum()) and request.reject(400, "InvalidArgument", "Invalid")


def no_deletes(request: Forwarder, _: bytes) -> bool:
    return (request.is_bulk_delete() or request.command == "DELETE") and request.reject(403, "AccessDenied", "Denied")


def no_downloads(request: Forwarder, _: bytes) -> bool:
    return (request.is_download() or request.command == "HEAD") and request.reject(403, "AccessDenied", "Denied")


class Features(BucketScenario):
    def check_uploads_and_deletes(self) -> None:
        member = self.started(SHORT_RETENTION)
        self.outlast_retention(member)
        self.assertNotIn("backup_retention", member.findings())
        pairs = member.pairs()
        member.stop()
        self.assertEqual(self.restored_pairs(), pairs)

    def test_works_with_object_lock(self) -> None:
        self.proxy.rule = object_lock
        self.check_uploads_and_deletes()

    def test_works_without_bulk_deletes_and_checksums(self) -> None:
        self.proxy.rule = no_bulk_deletes_or_checksums
        self.check_uploads_and_deletes()


class Access(BucketScenario):
    def test_doctor_reports_refused_deletes_until_they_work(self) -> None:
        self.proxy.rule = no_deletes
        member = self.started(SHORT_RETENTION)
        self.save(member, "first")
        member.wait_for_finding("backup_retention")
        self.save(member, "second")
        self.proxy.rule = lambda *_: False
        until(lambda: "backup_retention" not in member.findings(), "the finding ends", COMMAND_POLL_SECONDS)

    def test_a_member_that_may_not_download_uploads_after_a_restart(self) -> None:
        self.proxy.rule = no_downloads
        member = self.member()
        self.backup = Backup(self.backup.url, s3_environment(self.minio.port))
        member.run().upload("before")
        member.stop()
        member.run().upload("after")
        member.wait_for_finding("backup_unreadable")
        pairs = member.pairs()
        member.stop()
        self.assertEqual(len(self.backup.timelines()), 1)
        self.assertEqual(self.restored_pairs(), pairs)

    def self_signed(self, name: str) -> tuple[Path, Path]:
        certificate, key = self.new_path(), self.new_path()
        request = "openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=bucket".split()
        run(*request, "-addext", f"subjectAltName={name}", "-out", certificate, "-keyout", key)
        return certificate, key

    def serve_tls(self, name: str) -> None:
        """Puts the bucket behind a new certificate, which the clients trust."""
        certificate, key = self.self_signed(name)
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(certificate, key)
        proxy = self.enterContext(contextlib.closing(Proxy(self.minio, context)))
        self.backup.env |= {"AWS_ENDPOINT_URL": f"https://{HOST}:{proxy.port}", "AWS_CA_BUNDLE": str(certificate)}

    def test_accepts_a_self_signed_certificate_of_the_bundle(self) -> None:
        self.serve_tls(f"IP:{HOST}")
        member = self.started()
        self.save(member, "key")
        self.assertEqual(self.restored_pairs(), member.pairs())

    def test_refuses_a_certificate_that_is_not_in_the_bundle(self) -> None:
        self.serve_tls(f"IP:{HOST}")
        self.backup.env["AWS_CA_BUNDLE"] = str(self.self_signed(f"IP:{HOST}")[0])
        self.assertIn("invalid peer certificate", self.refused_restore())

    def test_refuses_a_certificate_for_another_name(self) -> None:
        self.serve_tls("DNS:bucket.invalid")
        self.assertIn("not valid for name", self.refused_restore())
