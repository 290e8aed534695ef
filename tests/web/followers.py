"""`revgate sync` and `revgate watch` as consumers of the folder /app/ behind a proxy."""

import json
import os
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor

from kit.launcher import Process, Unavailable
from servers import REVGATE, until


class Follower(Process):
    """A command, and a thread that keeps `keys` equal to the command's output."""

    def __init__(self, store, proxy, *arguments):
        connection = ["--endpoint", proxy.url, "--user=alice:secret", "--command-timeout=2s"]
        connection += getattr(proxy, "options", [])
        super().__init__([REVGATE, *arguments, *connection], store.directory / f"{arguments[0]}-{proxy.name}.log")
        self.keys, self.lock = {}, threading.Lock()
        with self.log.open("ab") as log:
            self.child = subprocess.Popen(self.command, env=self.env, stdout=subprocess.PIPE, stderr=log)
        self.reader = store.stack.enter_context(ThreadPoolExecutor(1)).submit(self.read, self.child)
        store.stack.callback(self.close)

    def read(self, child):
        raise NotImplementedError

    def await_none(self, differences):
        def is_equal():
            assert not (self.reader.done() and self.reader.exception())
            with self.lock:
                return not differences()

        try:
            self.wait_ready(is_equal).assert_running()
        except Unavailable as error:
            error.add_note(f"differences: {sorted(differences())}")
            raise

    def await_write(self, key, value):
        self.await_none(lambda: {(key, value)} - self.keys.items())

    def await_state(self, keys):
        """Waits for the newest state. No write follows meanwhile, so none can hide a missed change."""
        self.await_none(lambda: self.keys.items() ^ keys.items())


class Watch(Follower):
    def __init__(self, store, proxy, *selection):
        super().__init__(store, proxy, "watch", "/app/", *selection, "--initial", "--json")

    def read(self, child):
        for line in map(json.loads, child.stdout):
            with self.lock:
                if line["type"] == "put":
                    self.keys[line["key"]] = line["value"]
                else:
                    del self.keys[line["key"]]


class Sync(Follower):
    """Passes each version that it sees to `report`, as a tuple of the name, the revision and the keys."""

    def __init__(self, store, proxy, report):
        self.directory, self.report, self.versions = store.directory / f"files-{proxy.name}", report, 0
        super().__init__(store, proxy, "sync", "/app/", self.directory)

    def current(self):
        link = self.directory / "..data"
        return os.readlink(link) if link.is_symlink() else None

    def read(self, child):
        seen = None
        while child.poll() is None:
            # Each version is read once, while it is new. After a restore, its revision would name another state.
            if (version := self.current()) == seen:
                time.sleep(0.01)
                continue
            try:
                keys = files(self.directory / version)
            except FileNotFoundError:
                keys = None
            # A replaced version is removed after 2 s, which a reader on a busy machine can exceed.
            if self.current() == version:
                self.report((self.name, int(version.split("-")[1]), keys))
                self.keys, self.versions, seen = keys, self.versions + 1, version

    def await_state(self, keys):
        super().await_state(keys)
        until(lambda: files(self.directory) == keys, f"the links of {self.name} name all keys")

    def leftovers(self):
        expected = {"..data", self.current(), *(key.removeprefix("/app/") for key in self.keys)}
        return set(os.listdir(self.directory)) - expected


def files(directory):
    return {f"/app/{file.name}": file.read_text() for file in directory.iterdir() if not file.name.startswith("..")}
