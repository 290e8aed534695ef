"""A collector of traces on the loopback address, for OTLP over HTTP with protobuf."""

import gzip
import ssl
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import NamedTuple

from kit.client import Client
from kit.launcher import HOST, POLL_SECONDS
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest
from wire import joined

SAMPLED_TRACE, UNSAMPLED_TRACE, PARENT_SPAN = "5a" * 16, "6b" * 16, "7c" * 8
SAMPLED = {"traceparent": f"00-{SAMPLED_TRACE}-{PARENT_SPAN}-01"}
UNSAMPLED = {"traceparent": f"00-{UNSAMPLED_TRACE}-{PARENT_SPAN}-00"}


class Export(NamedTuple):
    path: str
    headers: dict[str, str]
    resource: dict[str, str]
    spans: list


def texts(attributes):
    return {attribute.key: attribute.value.string_value for attribute in attributes}


class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        headers = joined(self.headers.items())
        body = self.rfile.read(int(headers["content-length"]))
        body = gzip.decompress(body) if headers.get("content-encoding") == "gzip" else body
        for batch in ExportTraceServiceRequest.FromString(body).resource_spans:
            spans = [span for scope in batch.scope_spans for span in scope.spans]
            self.server.exports.append(Export(self.path, headers, texts(batch.resource.attributes), spans))
        self.server.may_respond.wait()
        self.wfile.write(b"HTTP/1.0 200 OK\r\nContent-Type: application/x-protobuf\r\nContent-Length: 0\r\n\r\n")


class Collector(ThreadingHTTPServer):
    """`identity` is a certificate and its key, for https. With `client_authority`, clients need a certificate."""

    def __init__(self, stack, identity=None, client_authority=None):
        super().__init__((HOST, 0), Handler)
        self.exports, self.may_respond = [], threading.Event()
        self.may_respond.set()
        self.address = f"{HOST}:{self.server_port}"
        self.url = f"{'https' if identity else 'http'}://{self.address}"
        if identity:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            context.load_cert_chain(*identity)
            if client_authority:
                context.load_verify_locations(client_authority)
                context.verify_mode = ssl.CERT_REQUIRED
            self.socket = context.wrap_socket(self.socket, server_side=True)
        threading.Thread(target=self.serve_forever, args=[POLL_SECONDS], daemon=True).start()
        for step in (self.server_close, self.shutdown, self.may_respond.set):
            stack.callback(step)

    def spans(self):
        return [span for export in self.exports for span in export.spans]

    def calls(self, route="/v3/kv/put"):
        """Returns the spans of the requests to a route, without those of their stages."""
        return [span for span in self.spans() if texts(span.attributes).get("http.route") == route]


def put_and_stop(member, *headers):
    """Sends a put with each set of headers, by default a sampled one. The stop flushes the spans."""
    for each in headers or [SAMPLED]:
        Client(member.port, each).put("key")
    assert member.stop() == 0, member.log_text()
    assert "panicked" not in member.log_text()
    return member
