"""The parameters and the messages of /kv in /openapi.json, against those of a server."""

import json
import re

import pytest
from jsonschema import Draft202012Validator
from kit.client import fetch, fetch_json, send
from test_websockets import TEXT, WebSocket

WATCH = ["watch", "watch&wait=1"]
KEY_READS = ["", "history", *WATCH]
FOLDER_READS = ["", "usage", *WATCH]
# Each operation, with the URL and the queries that reach all of its handlers.
OPERATIONS = {
    "get /kv/{key}": {"/kv/a?": KEY_READS},
    "put /kv/{key}": {"/kv/a?": [""]},
    "delete /kv/{key}": {"/kv/a?": [""]},
    "post /kv/{key}": {"/kv/a?": ["renew", "add=1"]},
    "get /kv/{folder}/": {"/kv/a/?": FOLDER_READS},
    "delete /kv/{folder}/": {"/kv/a/?": [""]},
    "get /kv": {"/kv?key=a&": KEY_READS, "/kv?prefix=a&": FOLDER_READS, "/kv?key=a&prefix=b&": ["", *WATCH]},
    "put /kv": {"/kv?key=a&": [""]},
    "delete /kv": {"/kv?key=a&": [""], "/kv?prefix=a&": [""]},
    "post /kv": {"/kv?": [""]},
}
# The server looks for these names before it looks at the method, and then refuses the combination.
REFUSED = {"put /kv": {"prefix"}, "post /kv": {"key", "prefix"}}


@pytest.fixture(scope="module")
def document(member):
    return fetch_json(f"{member.url}/openapi.json")


def supported(url, method):
    """Returns the parameters that the error for an unknown one lists."""
    # Only a write with this header has the parameter idempotency_ttl.
    headers = {} if method == "get" else {"Idempotency-Key": "a"}
    with send(f"{url}&zzzzzzzz", method.upper(), headers=headers) as response:
        detail = json.load(response)["detail"]
    listed = re.search(r"this request supports (.*)\.$", detail)
    assert listed, detail
    return set(listed[1].split(", "))


def test_each_method_of_a_path_is_documented(member, document):
    def has_method(path, method):
        with send(member.url + path.format(key="a", folder="a"), method.upper()) as response:
            return response.status != 405

    paths = {path: methods for path, methods in document["paths"].items() if path.startswith("/kv")}
    served = {f"{m} {path}" for path in paths for m in ("get", "put", "delete", "post") if has_method(path, m)}
    assert served == {f"{method} {path}" for path in paths for method in paths[path]} == set(OPERATIONS)


@pytest.mark.parametrize("operation", OPERATIONS)
def test_an_operation_has_exactly_the_parameters_of_the_server(member, document, operation):
    method, path = operation.split()
    urls = [member.url + start + query for start, queries in OPERATIONS[operation].items() for query in queries]
    accepted = set().union(*(supported(url, method) for url in urls)) - REFUSED.get(operation, set())
    parameters = document["paths"][path][method]["parameters"]
    assert sorted(parameter["name"] for parameter in parameters if parameter["in"] == "query") == sorted(accepted)


def fits(document, name, value):
    """Validates a value. Unlike the document, which lets later releases add fields, it refuses unknown fields."""
    schemas = document["components"]["schemas"]

    def closed(node, is_part=False):
        if isinstance(node, list):
            return [closed(child, is_part) for child in node]
        if not isinstance(node, dict):
            return node
        # The parts of an `allOf` stay open, because each has only some of the fields.
        node = {key: closed(child, key == "allOf") for key, child in node.items()}
        return node | {"unevaluatedProperties": False} if "$ref" in node and not is_part else node

    root = closed({"$ref": f"#/components/schemas/{name}", "components": {"schemas": schemas}})
    return Draft202012Validator(root).is_valid(value)


def read_until(url, kind, headers=None):
    """Returns the messages of a watch, up to the first one of a kind."""
    messages = []
    with send(url, headers=headers) as response:
        assert response.status == 200, response.read()
        for line in response:
            if (text := line.removeprefix(b"data: ")).startswith(b"{"):
                messages.append(json.loads(text))
                if messages[-1]["type"] == kind:
                    return messages
    raise AssertionError(f"no message of the type {kind}: {messages}")


def write_history(url):
    """Writes changes with all forms of keys and values, from revision 2 on."""
    fetch(f"{url}/kv/a/x", "PUT", "1")
    fetch(f"{url}/kv/a/x?ttl=600", "PUT", '{"apiVersion":"v1","kind":"Secret"}')
    fetch(f"{url}/kv/a/%FF", "PUT", b"\xff")
    fetch(f"{url}/kv/a/encrypted", "PUT", "k8s:enc:aescbc:")
    fetch(f"{url}/kv/a/damaged", "PUT", "k8s\0")
    fetch(f"{url}/kv/a/?recursive", "DELETE")
    fetch(f"{url}/kv/a/x", "PUT", "2")


def test_each_kind_of_watch_message_has_a_schema_that_fits(start, document):
    url = start().url
    write_history(url)
    watch, events = f"{url}/kv/a/?watch&progress=1s&since_time=", {"Accept": "text/event-stream"}
    messages = []
    for query in ("since=1&prev", "since=1&prev&decode", "since=1&values=false", "initial"):
        messages += read_until(f"{watch}&{query}", "progress")
    fetch(f"{url}/v3/kv/compaction", "POST", {"revision": 8})
    messages += read_until(f"{watch}&since=1&initial", "synced")
    messages += read_until(f"{watch}&since=1", "reset", events)
    with WebSocket(f"{watch}&since=1") as socket:
        messages.append(json.loads(socket.receive(TEXT)[1]))

    assert [message for message in messages if not fits(document, "WatchMessage", message)] == []
    kinds = document["components"]["schemas"]["WatchMessage"]["discriminator"]["mapping"]
    assert {message["type"] for message in messages} == set(kinds)
    assert all(fits(document, kinds[message["type"]].split("/")[-1], message) for message in messages)
    for path in ("/kv", "/kv/{key}"):
        content = document["paths"][path]["get"]["responses"]["200"]["content"]
        assert all("/WatchMessage" in str(content[name]) for name in ("application/x-ndjson", "text/event-stream"))


def test_the_other_responses_of_reads_fit_their_schemas(start, document):
    url = start().url
    write_history(url)
    for path, name in [
        ("a/x?meta", "Entry"),
        ("a/x?history", "History"),
        ("a/x?history&decode&limit=1", "History"),
        ("a/?revision=6&decode&limit=3", "Page"),
        ("?delimiter=/", "Page"),
        ("a/?usage", "Usage"),
        ("a/?watch&wait=60&since=1&prev&since_time=", "Changes"),
        ("a/?watch&wait=10ms", "Changes"),
    ]:
        response = fetch_json(f"{url}/kv/{path}")
        assert fits(document, name, response), (path, response)
    *entries, end = map(json.loads, fetch(f"{url}/kv/a/?as=ndjson&revision=6&limit=3").splitlines())
    assert [fits(document, "Entry", entry) for entry in entries] == [True] * 3
    assert fits(document, "ListEnd", end)


@pytest.mark.parametrize(
    "damage", [{"type": "other"}, {"revision": "2"}, {"unknown": 1}, {"prev": {"revision": 1, "unknown": 1}}]
)
def test_the_check_finds_a_message_that_does_not_fit(document, damage):
    sound = {"type": "put", "key": "a", "revision": 2, "created": 2, "version": 1, "prev": {"revision": 1}}
    assert fits(document, "WatchMessage", sound)
    assert not fits(document, "WatchMessage", sound | damage)
