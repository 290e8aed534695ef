"""A proxy that fails chosen requests, and checks that the tests share."""

import contextlib
import json
import sys
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest
import tls
from kit.client import send
from kit.launcher import HOST
from revgate import Refused
from servers import call

# Patterns for the request line and the body.
WRITE, KEYED, RENEWAL, LOGIN = '"do"', "idempotency_ttl=", "&renew", "/authenticate"


def respond(status, body=b"", headers=""):
    """Returns a fault that responds in place of the server."""
    head = f"HTTP/1.1 {status} Mock\r\nContent-Length: {len(body)}\r\n{headers}\r\n"
    return lambda handler: handler.wfile.write(head.encode() + body)


def problem(status, code, detail="mock"):
    return respond(status, json.dumps({"title": "Mock", "status": status, "code": code, "detail": detail}).encode())


def lose_request(handler):
    handler.close_connection = True


def lose_response(handler):
    handler.forward()
    handler.close_connection = True


def hang(handler):
    handler.server.is_over.wait()


# The faults that leave the outcome of a write unknown.
UNKNOWN = [lose_request, lose_response, respond(503), respond(502), problem(504, "timeout")]
UNKNOWN += [respond(200, body) for body in (b"<html>", b"{}", b"[]")]
UNSUPPORTED = problem(400, "idempotency_unsupported")


def trickle(handler):
    """Sends a response that never ends, and is never silent."""
    handler.wfile.write(b"HTTP/1.1 200 Mock\r\n\r\n")
    while not handler.server.is_over.wait(0.05):
        handler.wfile.write(b" ")


def after(action):
    """Returns a fault that calls `action` before it passes the request on."""
    return lambda handler: (action(), handler.pass_on())


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def serve(self):
        self.body = self.rfile.read(int(self.headers["Content-Length"] or 0))
        text = f"{self.requestline} {self.body.decode(errors='replace')}"
        self.server.requests.append(text)
        self.server.keys.append(self.headers["Idempotency-Key"])
        faults = next((faults for pattern, faults in self.server.faults.items() if pattern in text and faults), None)
        with contextlib.suppress(OSError):
            (faults.pop(0) if faults else Handler.pass_on)(self)

    do_GET = do_PUT = do_POST = do_DELETE = serve

    def forward(self):
        with send(self.server.target + self.path, self.command, self.body, dict(self.headers)) as response:
            return response.status, response.read()

    def pass_on(self):
        respond(*self.forward())(self)

    def log_message(self, *_):
        pass


class Proxy(ThreadingHTTPServer):
    """`faults` maps a pattern to the faults of the next requests that contain it. Does not pass on watches."""

    request_queue_size = 128

    def __init__(self, target, has_tls=tls.IS_ON):
        super().__init__((HOST, 0), Handler)
        self.target, self.url = target, f"{'https' if has_tls else 'http'}://{HOST}:{self.server_port}"
        if has_tls:
            self.socket = tls.server_context().wrap_socket(self.socket, True, do_handshake_on_connect=False)
        self.faults, self.requests, self.keys, self.is_over = {}, [], [], threading.Event()
        threading.Thread(target=self.serve_forever, args=[0.02], daemon=True).start()

    def handle_error(self, *request):
        # A client may give up a connection at any moment.
        if not isinstance(sys.exception(), OSError):
            super().handle_error(*request)

    def count(self, pattern):
        return sum(pattern in text for text in self.requests)

    def __exit__(self, *_):
        self.is_over.set()
        self.shutdown()
        self.server_close()


@contextlib.contextmanager
def refused(code):
    with pytest.raises(Refused) as caught:
        yield caught
    assert caught.value.code == code


def leases(store):
    return [lease["ID"] for lease in call(f"{store.url}/v3/lease/leases", "POST", {}).get("leases", [])]


def revoke_all(store):
    for lease in leases(store):
        call(f"{store.url}/v3/lease/revoke", "POST", {"ID": lease})


def names(client, prefix=""):
    return [entry.key for entry in client.list(prefix).entries]


def has_threads():
    return any(thread.name.startswith("revgate") for thread in threading.enumerate())


def is_leader(member):
    status = call(f"{member.url}/v3/maintenance/status", "POST", {})
    return status["leader"] == status["header"]["member_id"]
