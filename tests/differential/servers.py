"""Starts and stops etcd and revgate, on free ports and with an empty data directory."""

import contextlib
import json
import shutil
import tempfile
from pathlib import Path

from wire import request

from kit.launcher import Member, Unavailable

READY_SECONDS_MAX = 180


class Server(Member):
    """A running server, with the variables and the streams of a theme."""

    def __init__(self, name, command):
        super().__init__(command, Path(tempfile.mkdtemp(prefix=f"differential-{name}-"), name))
        self.variables = {}
        self.streams = {}
        self.start()

    def is_ready(self):
        """Returns true if the server is healthy and knows the version of the cluster."""
        with contextlib.suppress(ValueError, KeyError):
            health = request(self.port, "GET", "/health", [], None)
            version = json.loads(request(self.port, "GET", "/version", [], None).body)
            storage = version.get("storage", "unknown")
            return health.status == 200 and "not_decided" not in version["etcdcluster"] and storage != "unknown"

    def close(self):
        for stream in self.streams.values():
            stream.hang_up()
        with contextlib.suppress(Unavailable):
            self.stop()
        super().close()
        shutil.rmtree(self.data_dir.parent, ignore_errors=True)
