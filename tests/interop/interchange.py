#!/usr/bin/env python3
"""Moves data between etcd and revgate in both directions, and compares it.

    interchange.py REVGATE ETCD ETCDUTL

Each successful check prints a line `ok: …`. The first failure ends the program. KEYS sets the number of keys (10,000).
"""
import base64
import json
import os
import random
import shutil
import subprocess
import sys
import tempfile
import time

from kit.client import Refused, b64
from member import Member, everything

KEYS = int(os.environ.get("KEYS", "10000"))
USER, PASSWORD = "root", "root's own"
READER, READER_PASSWORD = "reader", "reads only"
HASHES = 25
SAMPLES = 40
BUMP = 1_000_000

REVGATE, ETCD, ETCDUTL = sys.argv[1:]


def ok(name, *more):
    print("ok:", name, *more, flush=True)


def expect(name, left, right):
    if left != right:
        raise SystemExit(f"FAILED: {name}\n  {str(left)[:2000]}\n  {str(right)[:2000]}")


def fill(member, seed):
    """Creates keys with history, leases, users and roles. Compacts once, and enables authentication at the end."""
    rng = random.Random(seed)
    name = lambda number: f"/registry/{number % 7}/things/{number:06}"
    value = lambda: base64.b64encode(rng.randbytes(rng.randrange(300))).decode()
    put = lambda number, **more: {"request_put": {"key": b64(name(number)), "value": value(), **more}}
    leases = list(range(101, 131))
    for lease in leases:
        member.call("lease/grant", {"ID": str(lease), "TTL": str(3600 + lease)})
    for start in range(0, KEYS, 50):
        member.call("kv/txn", {"success": [put(number) for number in range(start, min(start + 50, KEYS))]})
    for step in range(1200):
        kind = rng.random()
        number = rng.randrange(KEYS)
        if kind < 0.45:
            member.call("kv/put", put(number)["request_put"])
        elif kind < 0.6:
            member.call("kv/put", put(number, lease=str(rng.choice(leases)))["request_put"])
        elif kind < 0.75:
            member.call("kv/deleterange", {"key": b64(name(number))})
        elif kind < 0.8:
            start = rng.randrange(KEYS)
            member.call("kv/deleterange", {"key": b64(name(start)), "range_end": b64(name(start + 70))})
        else:
            numbers = rng.sample(range(KEYS), 20)
            deletes = [{"request_delete_range": {"key": b64(name(other))}} for other in numbers[:6]]
            member.call("kv/txn", {"success": deletes + [put(other) for other in numbers[6:]]})
        if step == 600:
            at = member.revision() - 150
            member.call("kv/compaction", {"revision": str(at), "physical": True})
    big = base64.b64encode(rng.randbytes(300_000)).decode()
    member.call("kv/put", {"key": b64("/big"), "value": big})
    member.call("kv/put", {"key": b64("/empty"), "value": ""})
    member.call("lease/revoke", {"ID": str(leases.pop())})

    member.call("auth/role/add", {"name": "reads"})
    member.call("auth/role/grant", {"name": "reads", "perm": {
        "permType": "READ", "key": b64("/registry/1/"), "range_end": b64("/registry/10")}})
    member.call("auth/role/add", {"name": "root"})
    for user, password, role in [(USER, PASSWORD, "root"), (READER, READER_PASSWORD, "reads")]:
        member.call("auth/user/add", {"name": user, "password": password})
        member.call("auth/user/grant", {"user": user, "role": role})
    member.call("auth/enable", {})
    member.log_in(USER, PASSWORD)


def readable_revisions(member):
    """Returns the first and the last readable revision."""
    response = member.call("maintenance/hashkv", {})
    return max(int(response.get("compact_revision", 0)), 1), int(response["hash_revision"])


def compare(one, other, what):
    """Checks that two members contain the compare data."""
    first, last = readable_revisions(one)
    expect(f"{what}: readable_revisions revisions", readable_revisions(other), (first, last))
    both = (one, other)

    # At the compact revision, etcd can return the hash from before the compaction.
    hashed = sorted({first + 1 + (last - first - 1) * at // (HASHES - 1) for at in range(HASHES)})
    for at in hashed:
        left, right = (member.call("maintenance/hashkv", {"revision": str(at)})["hash"] for member in both)
        expect(f"{what}: hash at {at}", left, right)
    ok(f"{what}: HashKV is equal at {len(hashed)} revisions from {hashed[0]} to {hashed[-1]}")

    for at in [first, last]:
        expect(f"{what}: everything at {at}", *(everything(member, at) for member in both))
    events = [member.events(first + 1, last) for member in both]
    expect(f"{what}: every change since {first}", *events)
    keys = len(everything(one, last))
    # The first state and all later changes determine the state at every revision.
    ok(f"{what}: {keys} keys at {last}, those at {first}, and {len(events[0])} changes between are equal")
    rng = random.Random(5)
    for at in rng.sample(range(first, last + 1), min(SAMPLES, last - first)):
        expect(f"{what}: everything at {at}", *(everything(member, at) for member in both))
    ok(f"{what}: every key is equal at {SAMPLES} sampled revisions between")

    leases = [sorted(lease["ID"] for lease in member.call("lease/leases", {})["leases"]) for member in both]
    expect(f"{what}: leases", *leases)
    attached = 0
    for lease in leases[0]:
        found = [member.call("lease/timetolive", {"ID": lease, "keys": True}) for member in both]
        facts = [(lease["grantedTTL"], sorted(lease.get("keys", []))) for lease in found]
        expect(f"{what}: lease {lease}", *facts)
        attached += len(facts[0][1])
        for lease in found:
            if not 0 < int(lease["TTL"]) <= int(lease["grantedTTL"]):
                raise SystemExit(f"FAILED: {what}: {lease}")
    ok(f"{what}: {len(leases[0])} leases with {attached} keys are equal")

    for path, body in [("auth/user/list", {}), ("auth/role/list", {}), ("auth/role/get", {"role": "reads"}),
                       ("auth/user/get", {"name": READER}), ("auth/status", {})]:
        responses = [{key: value for key, value in member.call(path, body).items() if key != "header"} for member in both]
        expect(f"{what}: {path}", *responses)
    for member in both:
        reader = member.as_user(READER, READER_PASSWORD)
        mine = {"key": b64("/registry/1/"), "range_end": b64("/registry/10")}
        if int(reader.call("kv/range", {**mine, "count_only": True})["count"]) < 1:
            raise SystemExit(f"FAILED: {what}: the reader finds nothing")
        expect_error(f"{what}: what is not the reader's", 403, reader, "kv/range", {"key": b64("/empty")})
        expect_error(f"{what}: a wrong password", 400, member, "auth/authenticate", {"name": READER, "password": "no"})
    ok(f"{what}: users log in with their passwords, and have their rights")


def expect_error(what, status, member, path, body):
    try:
        member.call(path, body)
    except Refused as refusal:
        expect(what, refusal.status, status)
    else:
        raise SystemExit(f"FAILED: {what}: did not fail")


def run(*command, code=0):
    done = subprocess.run([str(part) for part in command], capture_output=True, text=True, timeout=300)
    if done.returncode != code:
        raise SystemExit(f"FAILED: {command} ended with {done.returncode}\n{done.stdout}\n{done.stderr}")
    return done.stdout


def compare_status(path):
    """Compares the status that both tools show for a file."""
    theirs = json.loads(run(ETCDUTL, "--write-out", "json", "snapshot", "status", path))
    ours = json.loads(run(REVGATE, "snapshot", "status", "--json", path))
    expect(f"status of {path}", {name: ours[name] for name in theirs}, theirs)
    run(REVGATE, "check", path)
    run(REVGATE, "inspect", path)
    json.loads(run(REVGATE, "inspect", "--json", path))
    ok(f"snapshot status is etcdutl's, check finds nothing: {os.path.basename(path)}: {theirs}")


def compare_file_hash(path, member, first, last):
    """Compares the hash of etcdutl with that of a member. etcdutl writes to the file, so it gets a copy."""
    copy = path + ".copy"
    shutil.copyfile(path, copy)
    for at in [first + 1, (first + last) // 2, last]:
        found = json.loads(run(ETCDUTL, "--write-out", "json", "hashkv", "--rev", at, copy))
        expect(f"etcdutl hashkv at {at}", found["hash"], member.call("maintenance/hashkv", {"revision": str(at)})["hash"])
    ok(f"etcdutl hashkv of {os.path.basename(path)} matches the member")


def save(member, path):
    print(run(REVGATE, "snapshot", "save", path, "--endpoint", member.url, "--user", f"{USER}:{PASSWORD}"), end="")
    expect("mode of the file", os.stat(path).st_mode & 0o777, 0o600)
    run(REVGATE, "snapshot", "save", path, "--endpoint", member.url, "--user", f"{USER}:{PASSWORD}", code=1)


def restore_revgate(work, path, name, *flags):
    data, flags = os.path.join(work, name), flags or ["--keep-revision"]
    print(run(REVGATE, "snapshot", "restore", path, "--data-dir", data, *flags), end="")
    run(REVGATE, "snapshot", "restore", path, "--data-dir", data, *flags, code=1)
    return Member(name, [REVGATE, "serve"], data, has_peers=False).log_in(USER, PASSWORD)


def restore_etcd(work, path, name, *flags):
    data = os.path.join(work, name)
    member = Member(name, [ETCD], data, start=False)
    run(ETCDUTL, "snapshot", "restore", path, *member.identity(), *flags)
    return member.start().log_in(USER, PASSWORD)


def etcd_to_revgate(work):
    etcd = Member("etcd", [ETCD], os.path.join(work, "etcd"))
    fill(etcd, 1)
    snapshot = os.path.join(work, "etcd.snapshot")
    save(etcd, snapshot)
    compare_status(snapshot)
    revgate = restore_revgate(work, snapshot, "from-etcd")
    compare(etcd, revgate, "etcd's snapshot in revgate")

    # The next writes create the compare revisions in both.
    for member in (etcd, revgate):
        member.call("kv/put", {"key": b64("/after"), "value": b64("1"), "lease": "101"})
        member.call("kv/deleterange", {"key": b64("/big")})
    compare(etcd, revgate, "and after more writes to both")
    revgate.stop()
    revgate = Member("again", [REVGATE, "serve"], revgate.data_dir, has_peers=False).log_in(USER, PASSWORD)
    compare(etcd, revgate, "and after a restart")

    locked = os.path.join(revgate.data_dir, "member/snap/db")
    if "in use by a running member" not in subprocess.run(
            [REVGATE, "check", locked], capture_output=True, text=True).stderr:
        raise SystemExit("FAILED: a file in use is checked")
    run(REVGATE, "check", locked, code=2)
    etcd.stop()
    bare = os.path.join(etcd.data_dir, "member/snap/db")
    compare_status(bare)
    from_bare = restore_revgate(work, bare, "from-bare-file")
    compare(revgate, from_bare, "etcd's data file in revgate")
    from_bare.stop()

    # Back to etcd.
    snapshot = os.path.join(work, "back.snapshot")
    save(revgate, snapshot)
    compare_status(snapshot)
    etcd = restore_etcd(work, snapshot, "back-in-etcd")
    compare(revgate, etcd, "and back in an etcd")
    etcd.stop()
    revgate.stop()


def revgate_to_etcd(work):
    revgate = Member("revgate", [REVGATE, "serve"], os.path.join(work, "revgate"))
    fill(revgate, 2)
    snapshot = os.path.join(work, "revgate.snapshot")
    save(revgate, snapshot)
    compare_status(snapshot)
    etcd = restore_etcd(work, snapshot, "from-revgate")
    compare(revgate, etcd, "revgate's snapshot in etcd")
    for member in (etcd, revgate):
        member.call("kv/put", {"key": b64("/after"), "value": b64("1"), "lease": "101"})
    compare(revgate, etcd, "and after more writes to both")
    first, last = readable_revisions(revgate)
    etcd.stop()
    revgate.stop()

    bare = os.path.join(revgate.data_dir, "member/snap/db")
    compare_status(bare)
    etcd = restore_etcd(work, bare, "from-revgates-file", "--skip-hash-check")
    compare_file_hash(bare, etcd, first, last)
    compare_file_hash(snapshot, etcd, first, last - 1)
    etcd.stop()
    return snapshot


def bumped(work, snapshot):
    """Compares restores with `--bump-revision` by both tools."""
    before = json.loads(run(REVGATE, "snapshot", "status", "--json", snapshot))["revision"]
    flags = ["--bump-revision", str(BUMP), "--mark-compacted"]
    run(REVGATE, "snapshot", "restore", snapshot, "--data-dir", os.path.join(work, "no"), *flags[:2], code=2)
    both = [restore_revgate(work, snapshot, "bumped-revgate", *flags), restore_etcd(work, snapshot, "bumped-etcd", *flags)]
    for member in both:
        member.wait_compacted(before + BUMP)
        expect("the revision after a jump", member.revision(), before + BUMP)
        found = member.watch_once({"key": "AA==", "range_end": "AA==", "start_revision": str(before)})
        expect("a watch from before the jump", (found["canceled"], found["compact_revision"]), (True, str(before + BUMP)))
        expect_error("a read from before the jump", 400, member, "kv/range", {"key": b64("/empty"), "revision": str(before)})
        put = member.call("kv/put", {"key": b64("/after"), "value": b64("2")})
        expect("the first revision after a jump", put["header"]["revision"], str(before + BUMP + 1))
    compare(*both, "revisions that jumped ahead")
    for member in both:
        member.call("kv/compaction", {"revision": str(before + BUMP + 1), "physical": True})
        member.call("kv/put", {"key": b64("/later"), "value": b64("3")})
    compare(*both, "and after the next compaction")
    for member in both:
        member.stop()
    file = os.path.join(both[1].data_dir, "member/snap/db")
    compare_status(file)
    member = restore_revgate(work, file, "bumped-etcd-in-revgate")
    member.stop()
    ok("a file of etcd's whose revisions jumped ahead opens in revgate")


def main():
    work = tempfile.mkdtemp(prefix="interchange-")
    began = time.monotonic()
    try:
        etcd_to_revgate(work)
        bumped(work, revgate_to_etcd(work))
    finally:
        Member.end_all()
        shutil.rmtree(work, ignore_errors=True)
    print(f"took {time.monotonic() - began:.0f} s")


main()
