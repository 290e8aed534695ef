"""HTTP/1.1, HTTP/2 and gRPC clients that also send and show what a library would correct or hide."""

import http.client
import json
import socket
from typing import NamedTuple
from urllib.parse import urlsplit

import h2.config
import h2.connection
import h2.events

# This limit only ends a test that hangs.
SECONDS_MAX = 30


class Reply(NamedTuple):
    status: int
    # Names are in lower case. Trailers are included.
    headers: dict[str, str]
    body: bytes

    def json(self):
        return json.loads(self.body)


def connect(url):
    parts = urlsplit(url)
    connection = socket.create_connection((parts.hostname, parts.port), SECONDS_MAX)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return connection


def target(url):
    return url.split(urlsplit(url).netloc, 1)[1]


def request_head(url, method, headers):
    lines = [f"{method} {target(url)} HTTP/1.1", f"Host: {urlsplit(url).netloc}"]
    return "\r\n".join([*lines, *(f"{name}: {value}" for name, value in headers), "", ""]).encode("latin-1")


def joined(headers):
    fields = {}
    for name, value in headers:
        fields.setdefault(name.lower(), []).append(value)
    return {name: ", ".join(values) for name, values in fields.items()}


def read_head(stream):
    status = int(stream.readline().split()[1])
    return Reply(status, joined(http.client.parse_headers(stream).items()), b"")


def http1(url, method="GET", body=b"", headers=(), head_only=False):
    """Sends a request, whose `headers` are pairs. The body of a response to HEAD is all that follows its headers."""
    headers = [*headers, ("Content-Length", len(body)), ("Connection", "close")]
    with connect(url) as connection:
        connection.sendall(request_head(url, method, headers) + body)
        if method == "HEAD":
            with connection.makefile("rb") as stream:
                return read_head(stream)._replace(body=stream.read())
        with http.client.HTTPResponse(connection) as response:
            response.begin()
            return Reply(response.status, joined(response.getheaders()), b"" if head_only else response.read())


def http2(url, method="GET", body=b"", headers=(), head_only=False):
    """Like `http1`, over HTTP/2 without TLS."""
    protocol = h2.connection.H2Connection(h2.config.H2Configuration(header_encoding="latin-1"))
    protocol.initiate_connection()
    pseudo = {":method": method, ":scheme": "http", ":authority": urlsplit(url).netloc, ":path": target(url)}
    protocol.send_headers(1, [*pseudo.items(), *headers], end_stream=not body)
    if body:
        protocol.send_data(1, body, end_stream=True)
    fields, content, has_ended = [], b"", False
    with connect(url) as connection:
        while not has_ended and not (head_only and fields):
            connection.sendall(protocol.data_to_send())
            received = connection.recv(65536)
            assert received, "the connection ended before the stream"
            for event in protocol.receive_data(received):
                if isinstance(event, h2.events.ResponseReceived | h2.events.TrailersReceived):
                    fields += event.headers
                elif isinstance(event, h2.events.DataReceived):
                    content += event.data
                    protocol.acknowledge_received_data(event.flow_controlled_length, 1)
                has_ended |= isinstance(event, h2.events.StreamEnded)
                assert has_ended or not isinstance(event, h2.events.StreamReset), event
    headers = joined(fields)
    return Reply(int(headers.pop(":status")), headers, content)


def first_field(value):
    """Encodes short bytes as field 1 of a protobuf message."""
    return bytes([0x0A, len(value)]) + value


def grpc(url, message, headers=(), method="POST"):
    headers = [("content-type", "application/grpc"), ("te", "trailers"), *headers]
    return http2(url, method, len(message).to_bytes(5) + message, headers)
