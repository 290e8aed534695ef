#!/usr/bin/env python3
"""Writes the same history to two servers, and compares their hashes at all revisions.

    same_hash.py URL URL

If the servers already have a history, only compares the hashes.
"""
import random
import sys

from kit.client import b64, fetch_json

STEPS = 400
COMPACT_EVERY = 90
COMPARE_EVERY = 40


def call(url, path, body):
    return fetch_json(f"{url}/v3/{path}", "POST", body, seconds=30)


def steps(rng, revision_of):
    """Returns requests as pairs of path and body."""
    key = lambda: b64(f"key{rng.randrange(25):02}")
    put = lambda **more: {"key": key(), "value": b64("v" * rng.randrange(60)), **more}
    for lease in range(1, 6):
        yield "lease/grant", {"ID": str(lease), "TTL": "6000"}
    for step in range(1, STEPS):
        kind = rng.random()
        if kind < 0.5:
            yield "kv/put", put()
        elif kind < 0.6:
            yield "kv/put", put(lease=str(rng.randrange(1, 6)))
        elif kind < 0.75:
            yield "kv/deleterange", {"key": key()}
        elif kind < 0.8:
            start = rng.randrange(20)
            yield "kv/deleterange", {"key": b64(f"key{start:02}"), "range_end": b64(f"key{start + 4:02}")}
        elif kind < 0.82:
            lease = str(rng.randrange(1, 6))
            yield "lease/revoke", {"ID": lease}
            yield "lease/grant", {"ID": lease, "TTL": "6000"}
        else:
            keys = rng.sample(range(25), 3)
            ops = [{"request_put": {"key": b64(f"key{keys[0]:02}"), "value": b64(str(step))}},
                   {"request_delete_range": {"key": b64(f"key{keys[1]:02}")}},
                   {"request_put": {"key": b64(f"key{keys[2]:02}"), "value": ""}}]
            yield "kv/txn", {"success": ops[: rng.randrange(1, 4)]}
        if step % COMPACT_EVERY == 0:
            yield "kv/compaction", {"revision": str(revision_of() - rng.randrange(30)), "physical": True}
    # The last revision has no keys, but the compact revision has some.
    yield "kv/put", put()
    yield "kv/compaction", {"revision": str(revision_of() - 1), "physical": True}
    yield "kv/deleterange", {"key": "AA==", "range_end": "AA=="}


def revision(url):
    return int(call(url, "maintenance/status", {})["header"]["revision"])


def compare(urls):
    first = call(urls[0], "maintenance/hashkv", {})
    # At the compact revision, etcd returns the hash from before the compaction until it restarts.
    revisions = range(max(int(first["compact_revision"]) + 1, 1), int(first["hash_revision"]) + 1)
    for at in revisions:
        responses = [call(url, "maintenance/hashkv", {"revision": str(at)}) for url in urls]
        hashes = [(one["hash"], one["compact_revision"], one["hash_revision"]) for one in responses]
        if hashes[0] != hashes[1]:
            raise SystemExit(f"at revision {at}: {hashes[0]} and {hashes[1]}")
    return len(revisions)


def main(urls):
    compared = 0
    if revision(urls[0]) == 1:
        for number, (path, body) in enumerate(steps(random.Random(7), lambda: revision(urls[0]))):
            for url in urls:
                call(url, path, body)
            if path == "kv/compaction" or number % COMPARE_EVERY == 0:
                compared += compare(urls)
    compared += compare(urls)
    print(f"{compared} hashes are equal")


main(sys.argv[1:])
