"""Lists in If-Match (RFC 9110, 13.1.1). In the tables, {0} is the current revision, and a line break ends a header."""

import itertools
from concurrent.futures import ThreadPoolExecutor

import pytest
from kit.client import Client
from wire import http1

MATCHING = [
    '"{0}"',
    '"1", "{0}"',
    '"{0}","1"',
    "1 ,\t{0} , 999999",
    'W/"1", W/"{0}"',
    '"1"\n"{0}"',
    '"{0}"\n"1", "999999"',
    '"0", "{0}"',
    '"{0}", "{0}"',
    '"abc", "{0}"',
    '"a,b", W/"c,*", "{0}"',
    '"a\\", "{0}"',
    '"99999999999999999999999", "{0}"',
    ', "1",, "{0}",',
]
NOT_MATCHING = [
    '"1", "999999"',
    '"1"\nW/"999999"',
    '"0", "1"',
    '"abc"',
    '"*"',
    '"1,{0}"',
    '"a,{0},b", "{0}0"',
    '"-{0}"',
]
MALFORMED = [
    "",
    '""',
    ",",
    '"{0}',
    '"{0}", "1',
    '"1" "{0}"',
    '"{0}"x',
    "abc, {0}",
    '*, "{0}"',
    '"{0}"\n*',
    "W/, {0}",
    "-1, {0}",
]
# The method, the URL, and the body.
OPERATIONS = {
    "get": ("GET", "/kv/{}", b""),
    "put": ("PUT", "/kv/{}", b"7"),
    "put with a TTL": ("PUT", "/kv/{}?ttl=600", b"7"),
    "delete": ("DELETE", "/kv/{}", b""),
    "add": ("POST", "/kv/{}?add=2", b""),
    "add with a TTL": ("POST", "/kv/{}?add=2&ttl=600", b""),
    "renew": ("POST", "/kv/{}?renew", b""),
    "unlock": ("DELETE", "/lock/{}", b""),
}
WRITES = [operation for operation in OPERATIONS if operation != "get"]
VALUES_AFTER = {"get": b"5", "renew": b"5", "delete": None, "unlock": None}


def create(member, operation, name):
    """Creates what the operation applies to. Returns its key and its revision."""
    created = http1(f"{member.url}/{'lock' if operation == 'unlock' else 'kv'}/{name}?ttl=600", "PUT", b"5").json()
    return created.get("key", name), created["revision"]


def attempt(member, operation, name, condition):
    method, path, body = OPERATIONS[operation]
    return http1(member.url + path.format(name), method, body, [("If-Match", line) for line in condition.split("\n")])


def value_of(member, key):
    record = Client(member.port).get(key)
    return record and record.value


def state(member):
    return Client(member.port).revision(), Client(member.port).leases()


@pytest.mark.parametrize("operation", OPERATIONS)
def test_a_list_with_the_revision_matches(member, name, operation):
    for number, condition in enumerate(MATCHING):
        key, revision = create(member, operation, f"{name}-{number}")
        reply = attempt(member, operation, f"{name}-{number}", condition.format(revision))
        assert (reply.status, value_of(member, key)) == (200, VALUES_AFTER.get(operation, b"7")), (condition, reply)
        assert operation != "delete" or reply.json()["deleted"] == 1, condition


@pytest.mark.parametrize(("operation", "status"), [("get", 412), *itertools.product(WRITES, (412, 400))])
def test_other_values_change_nothing(member, name, operation, status):
    conditions = NOT_MATCHING if status == 412 else MALFORMED
    _, revision = create(member, operation, name)
    before = state(member)
    replies = {each: attempt(member, operation, name, each.format(revision)) for each in conditions}
    assert {each: reply.status for each, reply in replies.items()} == dict.fromkeys(conditions, status)
    assert status == 400 or {reply.json()["revision"] for reply in replies.values()} == {revision}
    assert state(member) == before


@pytest.mark.parametrize("condition", ['"1", "0"', '0\n"1"', '"abc", W/"0"'])
@pytest.mark.parametrize(
    ("operation", "status", "value"),
    [
        ("put", 201, b"7"),
        ("put with a TTL", 201, b"7"),
        ("add", 200, b"2"),
        ("delete", 200, None),
        ("renew", 404, None),
    ],
)
def test_zero_stands_for_a_missing_key(member, name, condition, operation, status, value):
    reply = attempt(member, operation, name, condition)
    assert (reply.status, value_of(member, name)) == (status, value)
    assert operation != "delete" or reply.json()["deleted"] == 0


@pytest.mark.parametrize("operation", WRITES)
def test_a_missing_key_matches_no_other_tag(member, name, operation):
    before = state(member)
    for condition in ['"1", "2"', '"abc"', '"0,0"', '"00x", W/"1"']:
        reply = attempt(member, operation, name, condition)
        assert (reply.status, reply.json().get("revision")) == (412, 0), condition
    assert state(member) == before


def test_a_list_may_be_longer_than_a_transaction(member, name):
    _, revision = create(member, "put", name)
    condition = ", ".join(f'"{each}"' for each in range(revision + 1000, revision - 1, -2))
    assert attempt(member, "put", name, condition).status == 200
    assert attempt(member, "put", name, condition).status == 412


@pytest.mark.parametrize(("method", "path"), [("DELETE", "/kv/{}/?recursive"), ("POST", "/kv"), ("POST", "/v3/kv/put")])
def test_a_request_that_cannot_apply_a_list_refuses_it(member, name, method, path):
    revision = Client(member.port).put(f"{name}/key")
    body = {"/kv": b'{"do":[{"put":"a","value":"1"}]}', "/v3/kv/put": b'{"key":"YQ=="}'}.get(path, b"")
    assert http1(member.url + path.format(name), method, body, [("If-Match", f'"0", "{revision}"')]).status == 400
    assert Client(member.port).revision() == revision


@pytest.mark.parametrize(
    ("operation", "exists"),
    [*((each, True) for each in ("put", "put with a TTL", "add", "delete", "unlock")), ("put", False), ("add", False)],
)
def test_exactly_one_writer_wins(member, name, operation, exists):
    writers = 8
    with ThreadPoolExecutor(writers) as pool:
        for key in (f"{name}-{number}" for number in range(5)):
            condition = f'"1", "{create(member, operation, key)[1] if exists else 0}", "abc"'
            before = Client(member.port).revision()
            replies = [pool.submit(attempt, member, operation, key, condition) for _ in range(writers)]
            winner = 201 if (operation, exists) == ("put", False) else 200
            assert sorted(reply.result().status for reply in replies) == [winner] + [412] * (writers - 1)
            assert Client(member.port).revision() == before + 1


def test_writers_whose_list_has_every_revision_all_succeed(member, name):
    writers, first = 8, Client(member.port).revision()
    condition = ", ".join(map(str, [0, *range(first, first + writers + 1)]))
    with ThreadPoolExecutor(writers) as pool:
        replies = [pool.submit(attempt, member, "put", name, condition) for _ in range(writers)]
    assert sorted(reply.result().status for reply in replies) == [200] * (writers - 1) + [201]
