"""Writes the content of the recorded stores, and asks a member for all of it."""

import json

from member import b64, wait_until

ALL_KEYS = {"key": b64(b"\0"), "range_end": b64(b"\0")}
USERS, ROLES = ("root", "alice", "bob", "certificate"), ("root", "reader", "writer")
LEASES = (7, 8, 2**63 - 1)
# The test looks for this value in the data file of a killed member.
LAST_VALUE = "the last acknowledged write"
# Keys whose times and authors are recorded.
HISTORIES = ("app/counter", "app/again", "app/unchanged", "leased/9", "leased/moved", "many/110", "last")
LARGE_VALUE = "v" * 3_000
# Puts that show the effect of the quotas, with the status of the release. Together, they leave all values unchanged.
QUOTA_PUTS = [
    ("tenants/a/second", "", 429),
    ("full/key", LARGE_VALUE * 2, 429),
    # A small update is accepted only because the quota has stored the size that its prefix already had.
    ("full/key", LARGE_VALUE + "more", 200),
    ("full/key", LARGE_VALUE, 200),
    ("tenants/a/key", LARGE_VALUE + "more", 200),
    ("tenants/a/key", LARGE_VALUE, 200),
]


def prefix(text):
    return {"key": b64(text), "range_end": b64(text[:-1] + chr(ord(text[-1]) + 1))}


def add_user(member, name, *roles):
    member.call("auth/user/add", name=name, password=f"password of {name}")
    for role in roles:
        member.call("auth/user/grant", user=name, role=role)


def set_quota(member, name, **limits):
    status, response = member.send("PUT", f"/quota/{name}", limits)
    assert status in (200, 201), (name, response)


def write_first_half(member):
    """Writes keys, leases, users and quotas. Returns the compacted revision."""
    # A new cluster refuses quotas, and stores no times, until it has raised its feature level.
    wait_until("the feature level", lambda: member.send("PUT", "/quota/dropped/", {"keys": 1})[0] in (200, 201))
    compacted = write_first_half_by_etcd_api(member)
    for key in ("full/key", "tenants/a/key"):
        member.put(key, LARGE_VALUE)
    set_quota(member, "full/", bytes=100)
    set_quota(member, "app/", keys=1_000)
    return compacted


def write_second_half(member):
    """Changes all of the first half, and raises an alarm. A killed member has these writes only in its log."""
    member.log_in("root")
    set_quota(member, "tenants/", keys=1, bytes=100, each_child=True)
    set_quota(member, "app/", keys=0, report_only=True)
    set_quota(member, "rates%FF/", writes_per_second=100, bytes_per_second=2**20)
    assert member.send("DELETE", "/quota/dropped/")[0] in (200, 204)
    for put in quota_puts():
        assert member.post("/v3/kv/put", put["request"])[0] == put["status"], put
    write_second_half_by_etcd_api(member)
    member_id = member.call("maintenance/status")["header"]["member_id"]
    member.call("maintenance/alarm", action="ACTIVATE", memberID=member_id, alarm="NOSPACE")


def quota_puts():
    return [{"request": {"key": b64(key), "value": b64(value)}, "status": status} for key, value, status in QUOTA_PUTS]


def write_first_half_by_etcd_api(member):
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
    member.log_in("root")
    member.put("app/counter", "3")
    return compacted


def write_second_half_by_etcd_api(member):
    """Writes keys, leases and users. The client must be logged in as root."""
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
    member.log_in("bob")
    member.put("app/counter", "4")
    member.log_in("root")
    # Enough keys for a branch page.
    many = [{"request_put": {"key": b64(f"many/{number:03}"), "value": b64("x" * 60)}} for number in range(120)]
    member.call("kv/txn", success=many)
    member.call("kv/deleterange", **prefix("many/11"))
    member.put("last", LAST_VALUE)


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


def ask(member, user, path, request=None):
    """Returns a call with its response. A call without a request uses GET, and must succeed."""
    status, response = member.send("GET" if request is None else "POST", path, request)
    assert status == 200 or (request is not None and status < 500), (path, request, response)
    return {"user": user, "path": path, "request": request, "status": status, "response": response}


def read(member, compacted):
    """Returns everything that the member reports about its content."""
    member.log_in("root")
    revision = int(member.call("kv/range", key=b64("last"))["header"]["revision"])
    watch, logged_in = events(member, compacted + 1, revision), "root"
    quotas = ask(member, "root", "/quota")
    calls = [quotas, ask(member, "root", "/migration")]
    calls += [ask(member, "root", f"/kv/{key}?history") for key in HISTORIES]
    for user, path, request in questions(revision):
        if user != logged_in:
            member.log_in(user)
            logged_in = user
        calls.append(ask(member, user, f"/v3/{path}", request))
    puts = quota_puts() if quotas["response"]["quotas"] else []
    return {"revision": revision, "watch": watch, "calls": calls, "puts": puts}
