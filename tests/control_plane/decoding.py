"""Compares every value in a store of Kubernetes, as revgate decodes it, with the JSON of the API server."""

import functools
import json
import urllib.error
import urllib.parse
import urllib.request
from collections import Counter, defaultdict
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from cluster import Client
from kit import client
from kit.client import unb64
from processes import log

PROTOBUF_MAGIC = b"k8s\0"
REQUEST_SECONDS_MAX = 90
# The API server renews its leases during the comparison.
ATTEMPTS_MAX = 5
DIFFERENCES_SHOWN = 30
KINDS_MIN = 40
ABSENT = "(absent)"
CLAIM_TEMPLATE = "StatefulSet.spec.volumeClaimTemplates[]"

# Keys that cannot be compared with a response of the API server, by prefix.
EXCEPTIONS = {
    "compact_rev_key": "not an object; must stay unchanged",
    "/registry/apiextensions.k8s.io/": "stored as JSON of v1beta1, which is not served; must equal the stored JSON",
    "/registry/masterleases/": "addresses of the API servers, without an API; must have the kind and no unknown field",
    "/registry/ranges/": "bitmaps of allocated ports, without an API; must have the kind and no unknown field",
}
# Differences that are allowed, because the API server adds a default when it reads the object, or has older types.
DEFAULTS = {
    f'PersistentVolumeClaim.status.phase: decoded "{ABSENT}", expected "Pending"': "a new claim has no stored phase",
    f'{CLAIM_TEMPLATE}.apiVersion: decoded "{ABSENT}", expected "v1"': "protobuf stores no type of a nested object",
    f'{CLAIM_TEMPLATE}.kind: decoded "{ABSENT}", expected "PersistentVolumeClaim"': "the same",
    f'CSINode.status: decoded {{}}, expected "{ABSENT}"': "the table has the types of 1.37, and 1.34 lacks this field",
}


def fetch(url: str, body: bytes | None = None) -> bytes:
    return client.fetch(url, "POST" if body else "GET", body, seconds=REQUEST_SECONDS_MAX)


def get(store_url: str, target: dict[str, str], flags: str) -> bytes:
    """Reads from /kv. The names of Kubernetes begin with a slash, so they are sent as parameters."""
    return fetch(f"{store_url}/kv?{urllib.parse.urlencode(target)}&{flags}")


def stored_values(store_url: str) -> Iterator[tuple[str, bytes, str]]:
    """Returns all keys with their values and revisions."""
    for entry in json.loads(fetch(f"{store_url}/v3/kv/range", b'{"key":"AA==","range_end":"AA=="}'))["kvs"]:
        yield unb64(entry["key"]).decode(), unb64(entry.get("value", "")), entry["mod_revision"]


def stored_type(value: bytes) -> tuple[str, str]:
    """Returns the API version and the kind, without revgate's decoder."""
    if not value.startswith(PROTOBUF_MAGIC):
        stored = json.loads(value)
        return stored["apiVersion"], stored["kind"]
    # The first field contains both texts. Each of the three tags and lengths is one byte.
    fields = value[len(PROTOBUF_MAGIC) + 2 :][: value[len(PROTOBUF_MAGIC) + 1]]
    end = 2 + fields[1]
    return fields[2:end].decode(), fields[end + 2 :].decode()


@functools.cache
def resources(api: Client, base: str) -> dict[str, Any]:
    return {each["kind"]: each for each in json.loads(api.request(base))["resources"] if "/" not in each["name"]}


def api_path(api: Client, key: str, version: str, kind: str) -> str:
    """Returns the path at which the API server serves an object in its stored version."""
    base = f"/apis/{version}" if "/" in version else f"/api/{version}"
    resource = resources(api, base)[kind]
    *_, namespace, name = key.split("/")
    scope = f"/namespaces/{namespace}" if resource["namespaced"] else ""
    return f"{base}{scope}/{resource['name']}/{urllib.parse.quote(name)}"


def differences(decoded: Any, expected: Any, path: str = "") -> Iterator[str]:
    if isinstance(decoded, dict) and isinstance(expected, dict):
        for name in sorted(decoded.keys() | expected.keys()):
            yield from differences(decoded.get(name, ABSENT), expected.get(name, ABSENT), f"{path}.{name}")
    elif isinstance(decoded, list) and isinstance(expected, list) and len(decoded) == len(expected):
        for pair in zip(decoded, expected, strict=True):
            yield from differences(*pair, f"{path}[]")
    elif type(decoded) is not type(expected) or decoded != expected:
        yield f"{path}: decoded {json.dumps(decoded)[:100]}, expected {json.dumps(expected)[:100]}"


def unknown_fields(value: Any, path: str = "") -> Iterator[str]:
    """Finds fields that the decoder shows by number."""
    if isinstance(value, dict):
        for name, content in value.items():
            yield from unknown_fields(content, f"{path}.{name}") if name[:1].isalpha() else [f"{path}.{name}: unknown"]
    elif isinstance(value, list):
        for content in value:
            yield from unknown_fields(content, f"{path}[]")


def decode(store_url: str, key: str) -> bytes:
    return get(store_url, {"key": key}, "decode&secrets")


def compare_served(api: Client, store_url: str, key: str, value: bytes) -> list[str]:
    path = api_path(api, key, *stored_type(value))
    for _ in range(ATTEMPTS_MAX):
        found = list(differences(json.loads(decode(store_url, key)), json.loads(api.request(path))))
        if not any(text.startswith(".metadata.resourceVersion:") for text in found):
            break
    return found


def compare_exception(store_url: str, key: str, value: bytes, revision: str) -> list[str]:
    content = decode(store_url, key)
    if value.startswith(PROTOBUF_MAGIC):
        decoded = json.loads(content)
        found = differences([decoded.get("apiVersion"), decoded.get("kind")], list(stored_type(value)), "type")
        return [*found, *unknown_fields(decoded)]
    if value.startswith(b"{"):
        stored = json.loads(value)
        stored["metadata"]["resourceVersion"] = revision
        return list(differences(json.loads(content), stored))
    return [] if content == value else [f": decoded {content[:100]!r}, expected {value[:100]!r}"]


def compare_all(api: Client, store_url: str) -> None:
    """Prints counts and the first differences, and writes all differences to differences.json."""
    kinds: Counter[str] = Counter()
    exceptions: Counter[str] = Counter()
    keys_by_difference: dict[str, list[str]] = defaultdict(list)
    api.connection.close()
    for key, value, revision in stored_values(store_url):
        kind = stored_type(value)[1] if value.startswith((PROTOBUF_MAGIC, b"{")) else "(no kind)"
        prefix = next((prefix for prefix in EXCEPTIONS if key.startswith(prefix)), None)
        (exceptions if prefix else kinds)[prefix or kind] += 1
        try:
            if prefix:
                found = compare_exception(store_url, key, value, revision)
            else:
                found = compare_served(api, store_url, key, value)
        except Exception as error:
            found = [f": {error!r}"]
        for text in dict.fromkeys(found):
            keys_by_difference[kind + text].append(key)

    log(f"compared {kinds.total()} objects of {len(kinds)} kinds with the API server: {dict(sorted(kinds.items()))}")
    for prefix, count in exceptions.items():
        log(f"exception for {prefix} ({count} keys): {EXCEPTIONS[prefix]}")
    for text, reason in DEFAULTS.items():
        log(f"exception for {text} ({len(keys_by_difference.pop(text, []))} keys): {reason}")
    for text, keys in list(keys_by_difference.items())[:DIFFERENCES_SHOWN]:
        log(f"{text} ({len(keys)} keys, such as {keys[0]})")
    Path("differences.json").write_text(json.dumps(keys_by_difference, indent=1))
    different = {key for keys in keys_by_difference.values() for key in keys}
    assert not different, f"{len(different)} keys differ, see {Path('differences.json').resolve()}"
    assert len(kinds) >= KINDS_MIN, f"the store has only {len(kinds)} kinds"
