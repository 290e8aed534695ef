"""Many clients on raw sockets, so that one process can hold thousands of them."""

import contextlib
import json
import socket
import ssl
import struct

from kit.client import b64
from kit.launcher import HOST, WAIT_SECONDS_MAX

DATA, HEADERS, RST_STREAM, SETTINGS, GOAWAY, WINDOW_UPDATE = 0, 1, 3, 4, 7, 8
END_STREAM, END_HEADERS = 1, 4
SOCKET_KEY = b64(16 * "a")
EMPTY_PONG = b"\x8a\x80\0\0\0\0"
UPGRADE = f"Connection: upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Key: {SOCKET_KEY}"


class Full(Exception):
    """A limit has refused the client. The text is the response."""


def read_until(client, *ends):
    text = b""
    while not any(end in text for end in ends):
        if not (part := client.recv(1 << 16)):
            raise ConnectionResetError(f"the connection ended after {text[-300:]!r}")
        text += part
    return text


def expect(client, success):
    """Reads up to a sign of success, or fails with the refusal."""
    text = read_until(client, success, b"limits.md", b"cancel watches")
    if success not in text:
        raise Full(text.decode(errors="replace"))


def request(method, path, body=b"", header=""):
    head = f"{method} {path} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {len(body)}\r\n"
    return (head + (header and header + "\r\n") + "\r\n").encode() + body


def socket_frame(text):
    """Returns a masked text frame of less than 64 KiB."""
    length = bytes([128 + len(text)]) if len(text) < 126 else struct.pack("!BH", 254, len(text))
    return b"\x81" + length + bytes(4) + text


def frame(kind, flags, stream, payload=b""):
    return struct.pack("!I", len(payload))[1:] + struct.pack("!BBI", kind, flags, stream) + payload


def field(number, content):
    """Returns a protobuf field of less than 128 bytes."""
    return bytes([number << 3 | 2, len(content)]) + content


class Http2:
    def __init__(self, client):
        self.client, self.stream, self.received = client, -1, b""
        window = frame(WINDOW_UPDATE, 0, 0, struct.pack("!I", 1 << 30))
        client.sendall(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + frame(SETTINGS, 0, 0) + window)

    def open(self, path):
        """Returns the headers of the next gRPC call."""
        self.stream += 2
        headers = {":method": "POST", ":scheme": "http", ":authority": "localhost", ":path": path}
        pairs = (headers | {"content-type": "application/grpc"}).items()
        block = b"".join(bytes([0, len(name)]) + name.encode() + bytes([len(it)]) + it.encode() for name, it in pairs)
        return frame(HEADERS, END_HEADERS, self.stream, block)

    def begin(self, path, message, ends):
        """Begins a gRPC call."""
        headers = self.open(path)
        data = frame(DATA, END_STREAM * ends, self.stream, struct.pack("!BI", 0, len(message)) + message)
        self.client.sendall(headers + data)

    def call(self, path, message, ends):
        """Begins a call, and waits for its first message."""
        self.begin(path, message, ends)
        self.receive({self.stream})

    def receive(self, streams):
        """Waits for a message on each of the streams."""
        while streams:
            kind, flags, stream = self.next_frame()
            if kind == SETTINGS and flags == 0:
                self.client.sendall(frame(SETTINGS, 1, 0))
            elif stream in streams and kind == DATA:
                streams.remove(stream)
            elif stream in streams and (kind == RST_STREAM or (kind == HEADERS and flags & END_STREAM)):
                raise Full("a call has ended without a message")

    def next_frame(self):
        while len(self.received) < 9 or len(self.received) < 9 + int.from_bytes(self.received[:3]):
            if not (part := self.client.recv(1 << 16)):
                raise ConnectionResetError("the connection has ended")
            self.received += part
        header, self.received = self.received[3:9], self.received[9 + int.from_bytes(self.received[:3]) :]
        return struct.unpack("!BBI", header)


class Crowd:
    """Each public method adds one client, or raises `Full` or `OSError`. The clients stay until `close`."""

    def __init__(self, port, is_tls=False, seconds=WAIT_SECONDS_MAX):
        self.port, self.seconds = port, seconds
        self.sockets = []
        self.tls = ssl._create_unverified_context() if is_tls else None
        self._shared = {}

    def _connect(self, receive_bytes=None):
        client = socket.socket()
        self.sockets.append(client)
        client.settimeout(self.seconds)
        client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        # A reset leaves no port in TIME_WAIT.
        client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        if receive_bytes:
            client.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, receive_bytes)
        client.connect((HOST, self.port))
        if self.tls:
            client = self.sockets[-1] = self.tls.wrap_socket(client)
        return client

    def _ask(self, text, success, **options):
        client = self._connect(**options)
        try:
            client.sendall(text)
            expect(client, success)
        except Full:
            self.sockets.pop().close()
            raise
        return client

    def _share(self, name, uses_max, connect):
        """Returns a connection that is replaced after some uses."""
        connection, uses = self._shared.get(name, (None, uses_max))
        if uses == uses_max:
            connection, uses = connect(), 0
        self._shared[name] = connection, uses + 1
        return connection

    def _key(self):
        return f"crowd/{len(self.sockets):06}"

    def upload(self):
        """Adds a client that sends all of a large value but its last byte."""
        self._connect().sendall(request("PUT", f"/kv/{self._key()}", bytes(1_000_000))[:-1])

    def http1(self):
        self._ask(request("GET", "/version"), b"}")

    def http1_after_upload(self):
        body = json.dumps({"key": b64("none"), "serializable": True}).encode() + b" " * 300_000
        self._ask(request("POST", "/v3/kv/range", body), b"}}")

    def http2(self):
        Http2(self._connect()).call("/etcdserverpb.Maintenance/Status", b"", ends=True)

    def http2_after_refusals(self):
        """Adds a connection on which the member has reset many calls, because it refused them before their bodies."""
        connection = Http2(self._connect())
        connection.client.sendall(frame(SETTINGS, 1, 0))
        for _ in range(30):
            connection.client.sendall(b"".join(connection.open("/etcdserverpb.KV/Missing") for _ in range(100)))
            while connection.next_frame() != (RST_STREAM, 0, connection.stream):
                pass

    def event_stream(self):
        self._ask(request("GET", f"/kv/{self._key()}?watch&initial&stale"), b"synced")

    def json_stream(self):
        body = json.dumps({"create_request": {"key": b64(self._key())}}).encode()
        self._ask(request("POST", "/v3/watch", body), b'"created"')

    def websocket(self):
        self._ask(request("GET", f"/kv/{self._key()}?watch&initial&stale", header=UPGRADE), b"synced")

    def held_key(self):
        upgrade = request("GET", f"/kv/held/{self.port}/{self._key()}?hold&ttl=600", header=UPGRADE)
        self._ask(upgrade + socket_frame(b"value"), b'"revision"')

    def grpc_stream(self):
        connection = self._share("grpc", 500, lambda: Http2(self._connect()))
        connection.call("/etcdserverpb.Watch/Watch", field(1, field(1, b"key")), ends=False)

    def grpc_client(self):
        """Adds a client that watches a key and renews a lease."""
        connection = Http2(self._connect())
        connection.call("/etcdserverpb.Watch/Watch", field(1, field(1, self._key().encode())), ends=False)
        connection.call("/etcdserverpb.Lease/LeaseKeepAlive", b"\x08\x01", ends=False)

    def calls(self, path, message, count=200):
        """Makes gRPC calls at once, and waits for their responses."""
        connection = self._share("calls", 100, lambda: Http2(self._connect()))
        first = connection.stream + 2
        for _ in range(count):
            connection.begin(path, message, ends=True)
        connection.receive(set(range(first, connection.stream + 1, 2)))

    def watches(self, count=100):
        """Adds watches to a stream that has many."""
        client = self._share("watches", 50, lambda: self._ask(request("GET", "/v3/watch", header=UPGRADE), b" 101 "))
        first = self._shared["watches"][1] * count
        for number in range(first, first + count):
            create = {"key": b64(f"{self._key()}/{number}"), "watch_id": number}
            client.sendall(socket_frame(json.dumps({"create_request": create}).encode()))
        text = read_until(client, f'"watch_id":"{first + count - 1}"'.encode(), b"watch_bytes")
        if b"watch_bytes" in text:
            raise Full(text.decode(errors="replace"))

    def waiter(self):
        """Adds a client that waits for a lock, without reading a response."""
        self._connect().sendall(request("PUT", "/lock/busy?wait=600&ttl=600"))

    def socket_waiter(self):
        self._ask(request("GET", "/lock/busy?hold&ttl=600", header=UPGRADE), b" 101 ").sendall(socket_frame(b"me"))

    def send_pongs(self):
        """Keeps a crowd of WebSockets alive, because a member closes a waiting socket that stays silent."""
        for client in self.sockets:
            client.sendall(EMPTY_PONG)

    def grpc_waiter(self):
        connection = self._share("waiters", 500, lambda: Http2(self._connect()))
        connection.begin("/v3lockpb.Lock/Lock", field(1, b"busy-rpc"), ends=True)

    def stalled_watcher(self, key):
        """Adds a watch whose client stops reading."""
        self._ask(request("GET", f"/kv/{key}?watch&initial&stale"), b"synced", receive_bytes=4096)

    def unread(self, text):
        """Adds a client that sends a request, and never reads the response."""
        self._connect(receive_bytes=4096).sendall(text)

    def close(self):
        for client in self.sockets:
            with contextlib.suppress(OSError):
                client.close()
        self.sockets.clear()
        self._shared.clear()
