"""Keys with TTLs, counters and locks in a restore from the continuous backup, and in a snapshot."""

import contextlib
import json
import os

import pytest
from cluster import REVGATE, run
from kit.client import LONG_TTL, Client, Record, until
from kit.launcher import Member
from websockets.sync.client import connect

BRIEF_TTL = 4
CLAIM = "claim=0123456789abcdef"


@pytest.fixture
def member(tmp_path):
    """Returns a function that makes a member, which the end of the test kills."""
    with contextlib.ExitStack() as stack:
        yield lambda name, *command: stack.enter_context(contextlib.closing(Member(command, tmp_path / name)))


def fill(store: Client, folder: str, ttl: int) -> int:
    """Makes a key with a TTL by each call that can. Returns the last revision."""
    steps = [{"put": f"{folder}/step", "value": "v", "ttl": ttl}, {"add": f"{folder}/sum", "value": 7, "ttl": ttl}]
    store.request("PUT", f"/kv/{folder}/key?ttl={ttl}", b"v")
    store.request("POST", "/kv", json.dumps({"do": steps}).encode())
    for _ in range(2):
        store.request("POST", f"/kv/{folder}/counter?add=1&ttl={ttl}")
    store.request("PUT", f"/lock/{folder}/lock?ttl={ttl}&{CLAIM}", b"holder")
    for path in (f"kv/{folder}/online", f"lock/{folder}/leader"):
        with connect(f"ws://127.0.0.1:{store.port}/{path}?hold&ttl={ttl}", proxy=None, open_timeout=None) as socket:
            socket.send("holder")
            assert json.loads(socket.recv())["type"] == "held"
            # Without a close frame, the key stays for its TTL.
            socket.close_socket()
    return store.revision()


def start_filled(source: Member) -> Client:
    source.run()
    store = Client(source.port)
    if any("--backup-url" in flag for flag in source.command):
        until(lambda: store.metric("revgate_backup_snapshot_timestamp_seconds"), "the backup has a snapshot")
    fill(store, "lasting", LONG_TTL)
    store.put("lasting/attached", lease=store.get("lasting/key").lease)
    # The lease of a client outlives its keys.
    store.put("lasting/granted", lease=store.grant(ID=77))
    return store


def check_copy(copy: Client, revision: int, expected: list[Record], is_revgate: bool = True) -> None:
    assert (found := copy.records(revision=revision)) == expected, (found, expected)
    lasting = [record for record in expected if record.key.startswith("lasting/")]
    assert {copy.granted_ttl(record.lease) for record in lasting} == {LONG_TTL}
    brief_ttls = {copy.granted_ttl(record.lease) for record in expected if record not in lasting}
    assert brief_ttls <= {BRIEF_TTL, 0}, brief_ttls
    until(lambda: copy.records() == lasting, "the brief keys have expired")
    assert (leases := copy.leases()) == {record.lease for record in lasting}, (revision, leases, expected)
    if not is_revgate:
        return
    [lock] = [record for record in lasting if record.key.startswith("lasting/lock/")]
    held = json.loads(copy.request("PUT", f"/lock/lasting/lock?ttl={LONG_TTL}&{CLAIM}", b"holder"))
    assert (held["key"], held["revision"]) == (lock.key, lock.mod_revision)
    while lasting:
        copy.delete(lasting.pop().key)
        assert (leases := copy.leases()) == {record.lease for record in lasting} | {77}, (leases, lasting)
    assert copy.metric(r'revgate_limit_used\{limit="leases"\}') == 1


def test_restore_from_the_backup(member, tmp_path):
    url = f"file://{tmp_path}/backup"
    store = start_filled(source := member("source", REVGATE, "serve", f"--backup-url={url}"))
    middle = fill(store, "brief", BRIEF_TTL)
    # A restore has the leases that were granted up to the next revision, so that revision grants none.
    store.put("brief/plain")
    # These changes end leases that the restore of `middle` needs.
    store.request("PUT", f"/kv/lasting/step?ttl={LONG_TTL}", b"rewritten")
    for key in ("brief/", "lasting/counter", "lasting/key"):
        last = store.delete(key)
    until(lambda: store.metric("revgate_backup_revision") >= last, "the changes are uploaded")
    states = {revision: store.records(revision=revision) for revision in (middle, last)}
    source.kill()
    for revision, flags in ((middle, [f"--revision={middle}"]), (last, [])):
        copy = member(f"restored-{revision}", REVGATE, "serve")
        run(REVGATE, "backup", "restore", url, "--keep-revision", *flags, *copy.identity())
        copy.run()
        check_copy(Client(copy.port), revision, states[revision])


def test_snapshot_in_etcd_and_revgate(member, tmp_path):
    store, path = start_filled(source := member("source", REVGATE, "serve")), tmp_path / "snapshot.db"

    def save() -> int:
        """Returns 0 if the machine was so slow that a brief key has expired before the snapshot."""
        path.unlink(missing_ok=True)
        store.delete("brief/")
        revision = fill(store, "brief", BRIEF_TTL)
        run(REVGATE, "snapshot", "save", path, f"--endpoint={source.url}")
        return revision if store.revision() == revision else 0

    revision = until(save, "a snapshot has the brief keys")
    etcd, revgate = member("etcd", os.environ["ETCD"]), member("revgate", REVGATE, "serve")
    for copy, tool, flags in ((etcd, os.environ["ETCDUTL"], []), (revgate, REVGATE, ["--keep-revision"])):
        run(tool, "snapshot", "restore", path, *flags, *copy.identity())
        copy.run()
    for copy in (etcd, revgate):
        check_copy(Client(copy.port), revision, store.records(revision=revision), is_revgate=copy is revgate)
