"""Kinds of slow and greedy clients. Each keeps moving a few bytes, so that a member cannot take it for a dead one."""

import json
import socket
import struct
import threading

from crowd import SETTINGS, UPGRADE, WINDOW_UPDATE, Http2, field, frame, request, socket_frame
from kit.client import b64
from kit.launcher import HOST, WAIT_SECONDS_MAX

STEP_BYTES, STEP_SECONDS = 16 << 10, 0.25
UPLOAD_BYTES = 400_000
# With the large segments of the loopback interface, the kernel would buffer a whole response.
SEGMENT_BYTES = 1400
RANGE, RANGE_STREAM, WATCH = (f"/etcdserverpb.{rpc}" for rpc in ("KV/Range", "KV/RangeStream", "Watch/Watch"))


def create(key, start_revision=0):
    return json.dumps({"create_request": {"key": b64(key), "start_revision": start_revision}}).encode()


def read_slowly(client):
    if not client.recv(STEP_BYTES):
        raise ConnectionResetError


class SlowClients:
    """Each public method adds one client. The store has the keys `large` and `live`, and the folder `folder/`."""

    def __init__(self, port, socket_path):
        self.port, self.socket_path = port, socket_path
        self.steps, self.closed = {}, 0
        self._is_over = threading.Event()
        self._thread = threading.Thread(target=self._run)
        self._thread.start()

    def _run(self):
        while not self._is_over.wait(STEP_SECONDS):
            for client, step in list(self.steps.items()):
                try:
                    step(client)
                except BlockingIOError:
                    pass
                except OSError:
                    self.closed += 1
                    del self.steps[client]
                    client.close()

    def close(self):
        self._is_over.set()
        self._thread.join()
        for client in self.steps:
            client.close()

    def _connect(self, is_local=False):
        client = socket.socket(socket.AF_UNIX if is_local else socket.AF_INET)
        client.settimeout(WAIT_SECONDS_MAX)
        if not is_local:
            client.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 2 * STEP_BYTES)
            client.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, SEGMENT_BYTES)
        client.connect(self.socket_path if is_local else (HOST, self.port))
        return client

    def _keep(self, client, step):
        client.setblocking(False)
        self.steps[client] = step

    def _read(self, text, is_local=False):
        client = self._connect(is_local)
        client.sendall(text)
        self._keep(client, read_slowly)

    def _read_socket(self, path, message):
        client = self._connect()
        client.sendall(request("GET", path, header=UPGRADE) + socket_frame(message))
        self._keep(client, read_slowly)

    def _call(self, path, message, count=1):
        """Opens the window of each stream only as fast as the client reads, like a library for gRPC."""
        connection = Http2(self._connect())
        for _ in range(count):
            connection.begin(path, message, ends=path != WATCH)
        connection.client.sendall(frame(SETTINGS, 1, 0))

        def step(client):
            client.send(frame(WINDOW_UPDATE, 0, 1, struct.pack("!I", STEP_BYTES)))
            while True:
                read_slowly(client)

        self._keep(connection.client, step)

    def _upload(self, head):
        client = self._connect()
        client.sendall(head)
        self._keep(client, lambda client: client.send(bytes(STEP_BYTES // 4)))

    def get_http1(self):
        self._read(request("GET", "/kv/large"))

    def get_unix(self):
        self._read(request("GET", "/kv/large"), is_local=True)

    def get_grpc(self):
        self._call(RANGE, field(1, b"large"))

    def get_websocket(self):
        self._read_socket("/v3/kv/range", json.dumps({"key": b64("large")}).encode())

    def many_gets_grpc(self):
        self._call(RANGE, field(1, b"folder/00"), count=10)

    def list_http1(self):
        self._read(request("GET", "/kv/folder/"))

    def list_json(self):
        self._read(request("POST", "/v3/kv/range", json.dumps({"key": b64("folder/"), "range_end": b64("g")}).encode()))

    def list_gzip(self):
        body = json.dumps({"key": b64("folder/"), "range_end": b64("g")}).encode()
        self._read(request("POST", "/v3/kv/range", body, "Accept-Encoding: gzip"))

    def list_grpc(self):
        self._call(RANGE_STREAM, field(1, b"folder/") + field(2, b"g"))

    def watch_http1(self):
        self._read(request("GET", "/kv/live?watch"))

    def watch_unix(self):
        self._read(request("GET", "/kv/live?watch"), is_local=True)

    def watch_websocket(self):
        self._read_socket("/v3/watch", create("live"))

    def watch_grpc(self):
        self._call(WATCH, field(1, field(1, b"live")))

    def initial_http1(self):
        self._read(request("GET", "/kv/large?watch&initial"))

    def history_json(self):
        self._read(request("POST", "/v3/watch", create("folder/00", start_revision=1)))

    def history_websocket(self):
        self._read_socket("/v3/watch", create("large", start_revision=1))

    def history_grpc(self):
        self._call(WATCH, field(1, field(1, b"large") + b"\x18\x01"))

    def upload_http1(self):
        self._upload(request("PUT", "/kv/upload", bytes(UPLOAD_BYTES))[:-UPLOAD_BYTES])

    def scrapes_http1(self):
        self._read(request("GET", "/metrics") * 3)


KINDS = [name for name in vars(SlowClients) if not name.startswith("_") and name != "close"]
