"""Old versions, pages, copies and moves."""

import pytest
from faults import UNKNOWN, WRITE, names, refused
from revgate import Client, Refused
from servers import cli


def fill(client, keys, value=""):
    return client.transaction([{"put": key, "value": value} for key in keys]).revision


def test_reads_take_a_revision(client, store):
    first, second = client.put("d/a", "1"), client.put("d/a", "2")
    client.delete("d/a")
    assert [client.get("d/a", revision=each).text for each in (first, second)] == ["1", "2"]
    assert client.get("d/a", revision=first - 1) is None
    entries, revision = client.list("d/", revision=first)
    assert (entries, revision) == ([client.get("d/a", revision=first)], first)
    cli(store.url, f"compact {second}")
    for read in (client.get, client.list):
        with refused("compacted"):
            read("d/a", revision=first)


def test_only_stale_reads_work_without_a_quorum(start):
    store = start(size=3)
    client = Client(store.url, timeout=3)
    client.put("a", "1")
    client.get("a")
    for member in store.members[1:]:
        member.kill()
    assert client.get("a", stale=True).text == client.list("", stale=True).entries[0].text == "1"
    with pytest.raises(Refused, match="unavailable|silent|timeout"):
        client.get("a")


@pytest.mark.parametrize(("count", "size", "limit"), [(7, 1, 3), (6, 1, 3), (5, 600_000, 3), (21_000, 1, 10_001)])
def test_pages_have_the_limit_and_one_revision(client, count, size, limit):
    keys = [f"d/{number:05}" for number in range(count)]
    step = 5000 if size == 1 else 1
    for first in range(0, count, step):
        revision = fill(client, keys[first : first + step], "x" * size)
    pages = [client.list("d/", limit=limit)]
    client.delete(keys[-1])
    while pages[-1].next:
        pages.append(client.list("d/", limit=limit, next=pages[-1].next))
    assert [entry.key for page in pages for entry in page.entries] == keys
    assert {len(page.entries) for page in pages[:-1]} == {limit} and {page.revision for page in pages} == {revision}
    assert client.list("d/").next is None
    old = client.list("d/", revision=revision, limit=limit)
    assert client.list("d/", revision=revision, limit=limit, next=old.next) == pages[1]


def test_a_list_takes_several_folders_and_patterns(client):
    fill(client, ["a/x/up", "a/x/port", "b/y/up", "c/z/up", "motd"])
    found = client.list(["a/", "b/"], keys="motd", match="*/up").entries
    assert [entry.key for entry in found] == ["a/x/up", "b/y/up", "motd"]
    assert [client.list([], keys=key).entries for key in ("motd", "none")] == [[client.get("motd")], []]


@pytest.mark.parametrize("limit", [0, -1, 1.5, "1", True])
def test_a_wrong_limit_is_an_error(client, limit):
    for read in (client.list, client.history):
        with pytest.raises(ValueError, match="limit"):
            read("a", limit=limit)


def test_a_history_has_all_pages_and_deletes(client):
    assert client.history("a") == []
    revisions = [client.put("a", f"{number:600000}") for number in range(5)]
    client.delete("a")
    delete, *puts = client.history("a")
    assert (delete.type, delete.revision, bool(delete.time)) == ("delete", revisions[-1] + 1, True)
    assert [(int(put.text), put.revision) for put in reversed(puts)] == [*enumerate(revisions)]
    assert {put.type for put in puts} == {"put"}
    assert client.history("a", limit=4) == [delete, *puts[:3]]


def test_a_copy_and_a_move_take_the_fields_of_their_steps(client):
    reviewed = fill(client, ["app/a", "app/b", "app/secret"], "1")
    fill(client, ["prod/a", "prod/old"], "0")
    with refused("exists"):
        client.copy("app/", "prod/")
    unchanged = [{"key": "app/", "unchanged_since": reviewed}]
    copied = client.copy("app/", "prod/", replace=True, exclude="secret", conditions=unchanged)
    assert copied == (client.get("prod/b").revision, 1, 1, 1)
    client.put("app/a", "2", ttl=60)
    with refused("changed"):
        client.move("app/", "new/", conditions=unchanged)
    with refused("has_lease"):
        client.copy("app/a", "kept")
    assert client.copy("app/a", "kept", leases="keep").created == 1 and client.get("kept").lease
    assert client.copy("app/", "app/", revision=reviewed, replace=True).updated == 1
    assert client.move("app/", "prod/", replace=True)[1:] == (1, 0, 0)
    assert names(client) == ["kept", "prod/a", "prod/b", "prod/secret"]
    with refused("not_found"):
        client.move("app/", "new/")


def test_a_move_happens_once(client, proxy):
    client.put("a", "1")
    proxy.faults[WRITE] = list(UNKNOWN)
    faulty = Client(proxy.url, timeout=60)
    assert faulty.move("a", "b").created == 1
    assert faulty.copy("b", "c", idempotency_key="k") == faulty.copy("b", "c", idempotency_key="k")
