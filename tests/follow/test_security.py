"""Tests TLS towards etcd, and etcd's users on a member that follows."""

from pathlib import Path

from kit.client import ALL_KEYS, b64, delete_op, put_op, refusal, span, until
from kit.launcher import HOST, reserve_port
from servers import ETCD_MINOR, REVGATE, ROOT_PASSWORD, SINGLE_ETCD, Etcd, Revgate, execute
from support import FAILED_PRECONDITION, Scenario, central, write_history

AS_ROOT = f"--follow-user=root:{ROOT_PASSWORD}"
DENIED = "permission denied"


class Tls(Scenario):
    def certificate(self, name: str, issuer: Path | None = None) -> Path:
        """Creates a certificate with its key beside it, as FILE.key. Without an issuer, it is an authority."""
        file = self.new_path(name)
        key = ("-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes", "-keyout", f"{file}.key")
        extensions = ("-addext", "basicConstraints=CA:FALSE", "-addext", f"subjectAltName=IP:{HOST}")
        signed = ("-CA", issuer, "-CAkey", f"{issuer}.key", *extensions) if issuer else ()
        execute("openssl", "req", "-x509", "-days", "2", "-subj", f"/CN={name}", *key, *signed, "-out", file)
        return file

    @central
    def test_logs_in_with_a_client_certificate(self) -> None:
        authority = self.certificate("authority")
        server, root = self.certificate("server", authority), self.certificate("root", authority)
        flags = (f"--cert-file={server}", f"--key-file={server}.key", f"--trusted-ca-file={authority}")
        etcd = self.closing(Etcd(self.new_path("etcd"), *SINGLE_ETCD, *flags, "--client-cert-auth"))
        # The test uses the plain port, because etcd's gateway does not accept the names of certificates.
        url = f"https://{HOST}:{self.enterContext(reserve_port()).getsockname()[1]}"
        etcd.listen_urls += f",{url}"
        write_history(etcd.run(), "app")
        etcd.enable_auth()
        identity = (f"--follow-cert={root}", f"--follow-key={root}.key")
        for wrong in ((f"--follow-cacert={self.certificate('other')}", *identity), (f"--follow-cacert={authority}",)):
            refused = self.revgate(f"--follow={url}", *wrong).start_unready()
            until(lambda m=refused: m.migration()["problem"], "the member reports the failed handshake")
            self.assertFalse(refused.is_ready())
            refused.stop()
        execute(REVGATE, "migrate", "check", url, f"--cacert={authority}", f"--cert={root}", f"--key={root}.key")
        member = self.revgate(f"--follow={url}", f"--follow-cacert={authority}", *identity).run()
        member.log_in("root", ROOT_PASSWORD)
        self.assert_follows(member, etcd)
        member.finish()
        member.log_in("root", ROOT_PASSWORD)
        self.assert_took_over(member, etcd)


class Users(Scenario):
    def protected_etcd(self) -> Etcd:
        etcd = self.etcd()
        write_history(etcd, "secret")
        etcd.add_user("alice", "first", READWRITE="app/", READ="public/", WRITE="inbox/")
        etcd.enable_auth()
        return etcd

    def protected(self) -> tuple[Etcd, Revgate]:
        etcd = self.protected_etcd()
        member = self.follower(etcd, "--follow-user=root", f"--follow-password={ROOT_PASSWORD}")
        member.log_in("root", ROOT_PASSWORD)
        return etcd, member

    @central
    def test_checks_permissions_before_it_forwards_a_call_as_root(self) -> None:
        etcd, member = self.protected()
        self.assert_copies(member, etcd)
        self.refused("authentication failed", member.as_user, "alice", "wrong")
        alice, lease = member.as_user("alice", "first"), etcd.grant()
        alice.put("app/key", lease=alice.grant())
        alice.put("inbox/key")
        self.assertEqual(alice.get("app/key"), etcd.get("app/key"))
        revision = etcd.put("secret/leased", lease=lease)
        compare = [{"key": b64("secret/a"), "target": "VERSION", "version": 2}]
        for call in (
            lambda: alice.call("lease/revoke", ID=lease),
            lambda: alice.call("lease/timetolive", ID=lease, keys=True),
            lambda: alice.renew(lease),
            lambda: alice.put("app/key", lease=lease),
            lambda: alice.get("secret/a"),
            lambda: alice.get("secret/a", serializable=True),
            lambda: alice.put("public/key"),
            lambda: alice.put("inbox/key", prev_kv=True),
            lambda: alice.delete("secret/"),
            lambda: alice.call("kv/deleterange", **span("inbox/"), prev_kv=True),
            lambda: alice.txn(put_op("app/key"), {"request_range": span("secret/")}),
            lambda: alice.txn({"request_txn": {"success": [delete_op("secret/")]}}),
            lambda: alice.call("kv/txn", compare=compare, success=[put_op("app/key")]),
            lambda: alice.lock("secret/lock", alice.grant()),
            lambda: alice.call("election/campaign", name=b64("secret/election"), lease=alice.grant()),
            lambda: alice.compact(revision),
            lambda: alice.call("auth/disable"),
            lambda: alice.call("auth/role/add", name="mine"),
        ):
            with self.subTest(line=call.__code__.co_firstlineno):
                self.refused(DENIED, call)
        for verb, path in (("GET", "/migration"), ("POST", "/migration/finish"), ("POST", "/migration/abort")):
            self.assertEqual(self.refused("", alice.request, verb, path).status, 403)
        self.assertIn(DENIED, str(self.watch(alice, span("secret/")).canceled))
        alice.headers = {}
        for call in (alice.records, alice.grant, lambda: alice.put("app/key"), lambda: alice.call("auth/enable")):
            self.refused("user name is empty", call)
        self.assertEqual((etcd.revision(), etcd.alarms()), (revision, []))

    def test_refuses_changes_of_users(self) -> None:
        etcd, member = self.protected()
        for method, request in (
            ("user/add", {"name": "bob", "password": "secret"}),
            ("user/changepw", {"name": "alice", "password": "second"}),
            ("user/delete", {"name": "alice"}),
            ("role/add", {"name": "new"}),
            ("disable", {}),
        ):
            error = self.refused(r"\betcd\b", member.call, f"auth/{method}", **request)
            self.assertEqual(error.code, FAILED_PRECONDITION)
        for server in (member, etcd):
            self.assertEqual(server.call("auth/user/list")["users"], ["alice", "root"])

    @central
    def test_imports_changes_of_users(self) -> None:
        etcd, member = self.protected()
        alice = member.as_user("alice", "first")
        watch = self.watch(alice, span("app/"))
        permitted = watch.wait_for(alice.put("app/key"))
        etcd.call("auth/role/revoke", role="alice", **span("app/"))
        until(lambda: refusal(alice.get, "app/key"), "the revocation arrives")
        self.refused(DENIED, member.as_user("alice", "first").put, "app/key")
        etcd.put("app/key", "hidden")
        until(watch.has_ended, "the watch without permission ends")
        self.assertEqual(watch.events, permitted)
        etcd.add_user("bob", "secret", READWRITE="bob/")
        until(lambda: member.as_user("bob", "secret").put("bob/key"), "the new user can write")
        etcd.call("auth/user/delete", name="bob")
        until(lambda: refusal(member.as_user, "bob", "secret"), "the deleted user cannot log in")
        etcd.call("auth/user/changepw", name="alice", password="second")
        if ETCD_MINOR > 4:
            until(lambda: member.as_user("alice", "second"), "the new password works")
            self.refused("authentication failed", member.as_user, "alice", "first")
        etcd.call("auth/user/changepw", name="alice", password="third")
        member.log_in("root", ROOT_PASSWORD)
        member.finish()
        member.as_user("alice", "third").put("inbox/key")
        member.as_user("root", ROOT_PASSWORD).call("auth/user/add", name="carol", password="secret")

    @central
    def test_imports_that_authentication_is_enabled_and_disabled(self) -> None:
        etcd = self.etcd()
        member = self.follower(etcd, AS_ROOT)
        member.put("open")
        etcd.enable_auth()
        until(lambda: "user name is empty" in str(refusal(member.get, "open")), "the member demands a user")
        self.refused("user name is empty", member.put, "open")
        until(lambda: member.log_in("root", ROOT_PASSWORD) is None, "root can log in")
        self.assert_follows(member, etcd)
        if ETCD_MINOR > 4:
            etcd.call("auth/disable")
            etcd.headers = member.headers = {}
            self.assert_follows(member, etcd)

    @central
    def test_demands_a_user_if_etcd_begins_to_refuse_the_member(self) -> None:
        etcd = self.etcd()
        etcd.add_user("reader", "secret")
        etcd.call("auth/role/grant", name="reader", perm={"permType": "READ", **ALL_KEYS})
        etcd.put("key")
        logins = ([], ["--follow-user=root:wrong"], ["--follow-user=reader:secret"])
        members = [self.follower(etcd, *flags) for flags in logins]
        etcd.enable_auth()
        for member in members:
            until(lambda m=member: refusal(m.get, "key", serializable=True), "the member demands a user")
            watch = self.watch(member, ALL_KEYS | {"start_revision": 1})
            until(watch.has_ended, "the watch without a user ends")
            self.assertEqual(watch.events, [])
            self.assertIsNotNone(member.as_user("reader", "secret").get("key", serializable=True))
        members[0].stop()
        etcd.kill()
        member = members[0].start_unready()
        self.refused("user name is empty", member.get, "key", serializable=True)
        member.stop()
        etcd.run().log_in("root", ROOT_PASSWORD)
        member.command.append(AS_ROOT)
        member.run()
        until(lambda: member.log_in("root", ROOT_PASSWORD) is None, "root can log in")
        self.assert_follows(member, etcd)

    @central
    def test_logs_in_again_after_a_restart_of_etcd(self) -> None:
        etcd, member = self.protected()
        etcd.kill()
        etcd.run().log_in("root", ROOT_PASSWORD)
        self.assert_follows(member, etcd)

    def test_lets_no_call_through_before_it_has_the_users(self) -> None:
        etcd = self.protected_etcd()
        revision, leases = etcd.put("secret/large", b"v" * 1_000_000), etcd.leases()
        relay = self.relay(etcd)
        relay.hold_responses(lambda delivered: delivered > 200_000)
        member = self.revgate(f"--follow={relay.url}", AS_ROOT).start_unready()
        until(lambda: relay.is_holding, "the download has begun")
        watch = self.watch(member, ALL_KEYS | {"start_revision": 1})

        def call_without_a_user() -> None:
            self.refused("", member.records, serializable=True)
            self.refused("", member.put, "key")
            self.refused("", member.grant)
            self.refused("", member.call, "lease/revoke", ID=min(leases))
            self.refused("", member.call, "auth/user/add", name="early", password="secret")
            self.refused("", member.request, "GET", "/kv/secret/a?stale")

        call_without_a_user()
        relay.mend()
        until(lambda: call_without_a_user() or member.is_ready(), "the member is ready")
        member.as_user("root", ROOT_PASSWORD).put("secret/later")
        until(watch.has_ended, "the watch without a user ends")
        self.assertEqual(watch.events, [])
        self.assertEqual((etcd.revision(), etcd.leases()), (revision + 1, leases))

    def test_reports_a_user_that_cannot_copy_etcd(self) -> None:
        etcd = self.protected_etcd()
        for user in ("root:wrong-secret", "alice:first"):
            member = self.revgate(f"--follow={etcd.url}", f"--follow-user={user}").start_unready()
            until(lambda m=member: m.migration()["problem"], "the member reports a problem")
            self.assertFalse(member.is_ready())
            self.assertNotIn(user, member.log_text() + str(member.migration()))
            execute(REVGATE, "migrate", "check", etcd.url, f"--user={user}", status=1)
        execute(REVGATE, "migrate", "check", etcd.url, "--user=root", f"--password={ROOT_PASSWORD}")
