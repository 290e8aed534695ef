"""Sends the requests of Vitastor: large transactions in camelCase, with the limits that its documentation requires."""

import json

from kit.client import b64
from support import call, post, prefix_end

OPERATIONS = 20_000


def puts(prefix, count, value="x"):
    return [{"requestPut": {"key": b64(f"{prefix}{number:06}"), "value": b64(value)}} for number in range(count)]


def span(prefix):
    return {"key": b64(prefix), "range_end": b64(prefix_end(prefix))}


def test_a_large_txn_has_one_revision(prefix):
    response = post("/v3/kv/txn", {"success": puts(prefix, OPERATIONS)})
    assert response["succeeded"] is True
    revision = response["header"]["revision"]
    assert len(response["responses"]) == OPERATIONS
    assert {one["response_put"]["header"]["revision"] for one in response["responses"]} == {revision}
    read = post("/v3/kv/range", span(prefix))
    assert (read["count"], len(read["kvs"])) == (str(OPERATIONS), OPERATIONS)
    assert {kv["mod_revision"] for kv in read["kvs"]} == {revision}


def test_a_watch_receives_a_large_txn_in_one_message(prefix, chunks):
    _, stream = chunks("/v3/watch", {"create_request": {**span(prefix), "watch_id": 1, "progress_notify": True}})
    assert json.loads(next(stream))["result"]["watch_id"] == "1"
    revision = post("/v3/kv/txn", {"success": puts(prefix, OPERATIONS)})["header"]["revision"]
    result = json.loads(next(stream))["result"]
    assert result["header"]["revision"] == revision
    keys = [event["kv"]["key"] for event in result["events"]]
    assert keys == [b64(f"{prefix}{number:06}") for number in range(OPERATIONS)]


def test_runs_a_txn_with_many_conditions_and_deletes(prefix):
    count = 2000
    revision = int(post("/v3/kv/txn", {"success": puts(prefix, count)})["header"]["revision"])
    keys = [b64(f"{prefix}{number:06}") for number in range(count)]
    deletes = [{"requestDeleteRange": {"key": key}} for key in keys]

    def guarded(limit):
        compare = [{"target": "MOD", "key": key, "result": "LESS", "mod_revision": str(limit)} for key in keys]
        return post("/v3/kv/txn", {"compare": compare, "success": deletes})

    assert "succeeded" not in guarded(revision)
    done = guarded(revision + 1)
    assert done["succeeded"] is True
    assert [one["response_delete_range"]["deleted"] for one in done["responses"]] == ["1"] * count


def test_rejects_duplicate_puts_in_a_large_txn(prefix):
    twice = [*puts(prefix, OPERATIONS), *puts(prefix, 1)]
    status, _, text = call("/v3/kv/txn", {"success": twice})
    assert (status, json.loads(text)["message"]) == (400, "etcdserver: duplicate key given in txn request")
    assert "kvs" not in post("/v3/kv/range", span(prefix))


def test_supports_its_conditions(prefix):
    lease = post("/v3/lease/grant", {"TTL": "120"})["ID"]
    key = b64(prefix)
    state = {"request_put": {"key": key, "value": b64("{}"), "lease": lease}}
    created = post("/v3/kv/txn", {"compare": [{"target": "VERSION", "version": 0, "key": key}], "success": [state]})
    assert created["succeeded"] is True
    kept = {"compare": [{"target": "LEASE", "lease": lease, "key": key}], "success": [state]}
    assert post("/v3/kv/txn", kept)["succeeded"] is True
    mixed = post("/v3/kv/txn", {"success": [{"request_range": {"key": key}}, {"requestRange": {"key": key}}]})
    assert [one["response_range"]["kvs"][0]["version"] for one in mixed["responses"]] == ["2", "2"]
    post("/v3/kv/lease/revoke", {"ID": lease})
    assert "succeeded" not in post("/v3/kv/txn", kept)
