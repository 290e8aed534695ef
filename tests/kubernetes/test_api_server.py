"""Tests revgate as the store of the API server."""

import contextlib
import itertools
import json
import urllib.request

from control_plane import SERVER, TOKEN, UNCACHED, UNVERIFIED, WAIT_SECONDS_MAX, api, responds, until

NAMESPACE = "store"
OBJECTS = 25
PAGE_OBJECTS = 10


class Collection:
    """The objects of one resource, with a model of the acknowledged writes."""

    def __init__(self, resource, content):
        self.path, self.content = f"/api/v1/namespaces/{NAMESPACE}/{resource}", content
        self.objects, self.events = {}, []

    def record(self, event, response):
        metadata = response["metadata"]
        self.objects[metadata["name"]] = metadata
        self.events.append((event, metadata["name"]))

    def write(self, prefix):
        """Creates objects, changes one, and deletes another."""
        names = [f"{prefix}-{number:02}" for number in range(OBJECTS)]
        for name in names:
            self.record("ADDED", api(self.path, "POST", {"metadata": {"name": name}, **self.content}))
        changed, deleted = names[:2]
        update = {"metadata": self.objects[changed] | {"labels": {"changed": "yes"}}, **self.content}
        self.record("MODIFIED", api(f"{self.path}/{changed}", "PUT", update))
        assert api(f"{self.path}/{changed}", "PUT", update) is None, "an update of an old version must conflict"
        assert api(f"{self.path}/{deleted}", "DELETE")
        del self.objects[deleted]
        self.events.append(("DELETED", deleted))

    def expected(self):
        return [self.objects[name] for name in sorted(self.objects)]

    def page(self, token=""):
        page = api(f"{self.path}?limit={PAGE_OBJECTS}&continue={token}")
        assert len(page["items"]) <= PAGE_OBJECTS
        return page

    def list_from(self, page):
        """Returns the metadata of the objects on a page and on all later pages."""
        token = page["metadata"].get("continue")
        return [item["metadata"] for item in page["items"]] + (self.list_from(self.page(token)) if token else [])

    @contextlib.contextmanager
    def watch(self, version):
        """Yields an iterator over the type and the object name of each event after a resource version."""
        url = f"{SERVER}{self.path}?watch=true&resourceVersion={version}"
        request = urllib.request.Request(url, headers={"Authorization": f"Bearer {TOKEN}"})
        with urllib.request.urlopen(request, timeout=WAIT_SECONDS_MAX, context=UNVERIFIED) as response:
            yield map(parse_event, response)


def parse_event(line):
    event = json.loads(line)
    assert event["type"] != "ERROR", event
    return event["type"], event["object"]["metadata"]["name"]


def take(events, count):
    return list(itertools.islice(events, count))


def test_writes_pages_and_watches_survive_a_kill_of_the_store(store):
    version = api("/api/v1/namespaces", "POST", {"metadata": {"name": NAMESPACE}})["metadata"]["resourceVersion"]
    cached = Collection("secrets", {"stringData": {"key": "value"}})
    uncached = Collection(UNCACHED, {"template": {"spec": {"containers": [{"name": "app", "image": "app"}]}}})
    with cached.watch(version) as cached_events, uncached.watch(version) as uncached_events:
        watches = {cached: cached_events, uncached: uncached_events}
        before = {}
        for collection, events in watches.items():
            collection.write("first")
            assert take(events, len(collection.events)) == collection.events
            before[collection] = collection.page(), collection.expected(), len(collection.events)

        store.kill()
        store.start().wait_ready(store.is_ready)
        until(lambda: responds(f"{SERVER}/readyz"), "the API server is ready")

        for collection, events in watches.items():
            first_page, objects, received = before[collection]
            assert collection.list_from(collection.page()) == objects
            collection.write("second")
            assert collection.list_from(first_page) == objects, "all pages must have the revision of the first"
            assert collection.list_from(collection.page()) == collection.expected()
            assert take(events, len(collection.events) - received) == collection.events[received:]
    with uncached.watch(version) as replayed:
        assert take(replayed, len(uncached.events)) == uncached.events
