"""Writes the content of the recorded stores, and asks a member for all of it."""

import json

from member import b64

ALL_KEYS = {"key": b64(b"\0"), "range_end": b64(b"\0")}
USERS, ROLES = ("root", "alice", "bob", "certificate"), ("root", "reader", "writer")
LEASES = (7, 8, 2**63 - 1)
# The test looks for this value in the data file of a killed member.
LAST_VALUE = "the last acknowledged write"


def prefix(text):
    return {"key": b64(text), "range_end": b64(text[:-1] + chr(ord(text[-1]) + 1))}


def add_user(member, name, *roles):
    member.call("auth/user/add", name=name, password=f"password of {name}")
    for role in roles:
        member.call("auth/user/grant", user=name, role=role)


def write_first_half(member):
    """Writes a history, compacts a part of it, and turns authentication on. Returns the compacted revision."""
    for version in range(3):
        member.put("app/counter", str(version))
    member.put("app/compacted", "deleted before the compaction")
    member.call("kv/deleterange", key=b64("app/compacted"))
    compacted = member.put("app/unchanged", "written before the compaction")
    member.put("app/counter", "3")
    member.put(b"\0\xff\xfe binary \x80", bytes(range(256)))
    member.put("app/ünï", "")
    # The period is prime, so that no two pages of the value are equal.
    member.put("large", bytes(index % 251 for index in range(13_000)))
    member.put("app/again", "first life")
    member.call("kv/deleterange", key=b64("app/again"))
    for lease in (7, 9):
        member.call("lease/grant", ID=lease, TTL=86_400 + lease)
        member.put(f"leased/{lease}", "in the first half", lease=lease)
    member.call("kv/compaction", revision=compacted, physical=True)
    for role in ("root", "reader", "dropped"):
        member.call("auth/role/add", name=role)
    member.call("auth/role/grant", name="reader", perm={"permType": "READ", **prefix("app/")})
    member.call("auth/role/grant", name="reader", perm={"permType": "READ", "key": b64("large")})
    add_user(member, "root", "root")
    add_user(member, "alice", "reader", "dropped")
    add_user(member, "dropped")
    member.call("auth/user/add", name="certificate", options={"no_password": True})
    member.call("auth/enable")
    return compacted


def write_second_half(member):
    """Writes keys, leases, users and an alarm. A killed member has these writes only in its log."""
    member.log_in("root")
    member.put("app/again", "second life")
    for lease in LEASES[1:]:
        member.call("lease/grant", ID=lease, TTL=100_000)
    member.put("leased/7 too", "in the second half", lease=7)
    member.put("leased/moved", "first", lease=7)
    member.call("kv/put", key=b64("leased/moved"), lease=LEASES[2], ignore_value=True)
    member.call("lease/revoke", ID=9)
    compare = {"key": b64("app/counter"), "target": "VALUE", "result": "EQUAL", "value": b64("3")}
    count = {"request_put": {"key": b64("app/counter"), "value": b64("4")}}
    nested = {"request_txn": {"success": [{"request_delete_range": {"key": b64("app/ünï")}}]}}
    assert member.call("kv/txn", compare=[compare], success=[count, nested])["succeeded"]
    member.call("auth/role/add", name="writer")
    member.call("auth/role/grant", name="writer", perm={"permType": "READWRITE", **prefix("leased/")})
    member.call("auth/role/grant", name="writer", perm={"permType": "WRITE", "key": b64("app/counter")})
    member.call("auth/role/revoke", role="reader", key=b64("large"))
    member.call("auth/role/delete", role="dropped")
    member.call("auth/user/delete", name="dropped")
    member.call("auth/user/add", name="bob", password="replaced")
    member.call("auth/user/changepw", name="bob", password="password of bob")
    member.call("auth/user/grant", user="bob", role="writer")
    # Enough keys for a branch page.
    many = [{"request_put": {"key": b64(f"many/{number:03}"), "value": b64("x" * 60)}} for number in range(120)]
    member.call("kv/txn", success=many)
    member.call("kv/deleterange", **prefix("many/11"))
    member.put("last", LAST_VALUE)
    member_id = member.call("maintenance/status")["header"]["member_id"]
    member.call("maintenance/alarm", action="ACTIVATE", memberID=member_id, alarm="NOSPACE")


def questions(revision):
    """Yields the user, the path and the request of each call whose response is recorded."""
    for number in range(1, revision + 2):
        yield "root", "kv/range", {**ALL_KEYS, "revision": number}
        yield "root", "maintenance/hashkv", {"revision": number}
    yield "root", "kv/range", ALL_KEYS
    for path in ("lease/leases", "auth/status", "auth/user/list", "auth/role/list", "cluster/member/list"):
        yield "root", path, {}
    yield "root", "maintenance/alarm", {"action": "GET"}
    for lease in (*LEASES, 9):
        yield "root", "lease/timetolive", {"ID": str(lease), "keys": True}
    for user in (*USERS, "dropped"):
        yield "root", "auth/user/get", {"name": user}
    for role in (*ROLES, "dropped"):
        yield "root", "auth/role/get", {"role": role}
    for user in ("alice", "bob"):
        for keys in (prefix("app/"), prefix("leased/"), {"key": b64("large")}):
            yield user, "kv/range", keys


def events(member, start_revision, revision):
    """Returns the request of a watch over the whole history, and its events."""
    request, found = {"create_request": {**ALL_KEYS, "start_revision": start_revision, "prev_kv": True}}, []
    with member.open("POST", "/v3/watch", json.dumps(request)) as response:
        while not found or int(found[-1]["kv"]["mod_revision"]) < revision:
            found += json.loads(response.readline())["result"].get("events", [])
    return {"request": request, "events": found}


def read(member, compacted):
    """Returns everything that the member reports about its content."""
    member.log_in("root")
    revision = int(member.call("kv/range", key=b64("last"))["header"]["revision"])
    watch, calls, logged_in = events(member, compacted + 1, revision), [], "root"
    for user, path, request in questions(revision):
        if user != logged_in:
            member.log_in(user)
            logged_in = user
        status, response = member.post(f"/v3/{path}", request)
        calls.append({"user": user, "path": f"/v3/{path}", "request": request, "status": status, "response": response})
    return {"revision": revision, "watch": watch, "calls": calls}
