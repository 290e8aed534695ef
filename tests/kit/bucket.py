"""Runs MinIO on loopback, behind a proxy that injects faults and records the uploads."""

import contextlib
import hashlib
import hmac
import http.client
import http.server
import os
import socket
import ssl
import threading
import time
import urllib.parse
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from xml.etree import ElementTree

from kit.launcher import HOST, WAIT_SECONDS_MAX, Process, reserve_port

ACCESS_KEY = "backup-tests"
SECRET_KEY = "backup-tests-secret"
REGION = "us-east-1"
BUCKET = "backups"
FAULTS = ("refuse", "hang", "unavailable", "lose_response")


def plain_environment() -> dict[str, str]:
    """Returns variables without the credentials, the proxies and the home directory of the developer."""
    return {"PATH": os.environ["PATH"], "HOME": "/nonexistent"}


def s3_environment(port: int) -> dict[str, str]:
    return plain_environment() | {
        "AWS_ACCESS_KEY_ID": ACCESS_KEY,
        "AWS_SECRET_ACCESS_KEY": SECRET_KEY,
        "AWS_REGION": REGION,
        "AWS_ENDPOINT_URL": f"http://{HOST}:{port}",
    }


def signed_headers(method: str, host: str, path: str, query: str) -> dict[str, str]:
    """Returns the headers of a request without a body, with AWS Signature Version 4."""
    now, body_hash = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime()), hashlib.sha256().hexdigest()
    headers = {"host": host, "x-amz-content-sha256": body_hash, "x-amz-date": now}
    names, scope = ";".join(headers), f"{now[:8]}/{REGION}/s3/aws4_request"
    request = "\n".join([method, path, query, *map(":".join, headers.items()), "", names, body_hash])
    text = "\n".join(["AWS4-HMAC-SHA256", now, scope, hashlib.sha256(request.encode()).hexdigest()])
    digest = f"AWS4{SECRET_KEY}".encode()
    for part in [*scope.split("/"), text]:
        digest = hmac.digest(digest, part.encode(), "sha256")
    fields = f"Credential={ACCESS_KEY}/{scope}, SignedHeaders={names}, Signature={digest.hex()}"
    return headers | {"authorization": f"AWS4-HMAC-SHA256 {fields}"}


class Minio(Process):
    def __init__(self, directory: Path) -> None:
        self._placeholder = reserve_port()
        self.port = int(self._placeholder.getsockname()[1])
        settings = {"MINIO_UPDATE": "off", "MINIO_BROWSER": "off", "HOME": str(directory.parent)}
        settings |= {"MINIO_ROOT_USER": ACCESS_KEY, "MINIO_ROOT_PASSWORD": SECRET_KEY}
        command = ["minio", "server", f"--address={HOST}:{self.port}", str(directory)]
        super().__init__(command, f"{directory}.log", plain_environment() | settings)

    def close(self) -> None:
        super().close()
        self._placeholder.close()

    def start_with_bucket(self) -> None:
        self.start().wait_ready(lambda: self.request("GET", "/"))
        if f"<Name>{BUCKET}</Name>".encode() not in self.request("GET", "/"):
            self.request("PUT", f"/{BUCKET}")

    def request(self, method: str, path: str, parameters: dict[str, str] | None = None) -> bytes:
        path, query = urllib.parse.quote(path), urllib.parse.urlencode(sorted((parameters or {}).items()))
        headers = signed_headers(method, f"{HOST}:{self.port}", path, query)
        with contextlib.closing(http.client.HTTPConnection(HOST, self.port, timeout=WAIT_SECONDS_MAX)) as connection:
            connection.request(method, f"{path}?{query}", headers=headers)
            response = connection.getresponse()
            body = response.read()
        if response.status >= http.HTTPStatus.MULTIPLE_CHOICES:
            raise http.client.HTTPException(f"{method} {path}: {response.status} {body!r}")
        return body

    def paths(self, prefix: str) -> list[str]:
        """Returns the first 1,000 objects of a folder, each as /BUCKET/NAME."""
        listing = self.request("GET", f"/{BUCKET}", {"list-type": "2", "prefix": f"{prefix}/"})
        return [f"/{BUCKET}/{key.text}" for key in ElementTree.fromstring(listing).iterfind(".//{*}Key")]


@dataclass
class Upload:
    """An object that the bucket has accepted."""

    path: str
    time: float
    is_multipart: bool


class Proxy(http.server.ThreadingHTTPServer):
    """Forwards requests to MinIO.

    | fault         | effect                                                                   |
    | refuse        | closes the connection                                                    |
    | hang          | holds requests, and forwards them after the fault, even for dead clients |
    | unavailable   | responds with status 503                                                 |
    | lose_response | forwards the request, and closes the connection                          |

    `rule` imitates other servers. It gets each request with its body, and returns true if it has handled the request.
    """

    def __init__(self, minio: Minio, tls: ssl.SSLContext | None = None) -> None:
        super().__init__((HOST, 0), Forwarder)
        if tls:
            self.socket = tls.wrap_socket(self.socket, server_side=True, do_handshake_on_connect=False)
        self.rule: Callable[[Forwarder, bytes], bool] = lambda *_: False
        self.minio, self.port = minio, self.server_address[1]
        self.uploads: list[Upload] = []
        self.fault: str | None = None
        self.faulted_requests = 0
        self._connections = 0
        self._closed = threading.Condition()
        self.works = threading.Event()
        self.works.set()
        threading.Thread(target=self.serve_forever, args=(0.05,), daemon=True).start()

    def process_request(self, request: Any, client_address: Any) -> None:
        with self._closed:
            self._connections += 1
        super().process_request(request, client_address)

    def close_request(self, request: Any) -> None:
        super().close_request(request)
        with self._closed:
            self._connections -= 1
            self._closed.notify_all()

    def drain(self) -> None:
        """Waits until the last requests of killed clients are handled. No client may be running."""
        # The proxy accepts connections in order, so it has counted all earlier ones when it closes this one.
        with socket.create_connection((HOST, self.port), WAIT_SECONDS_MAX) as last:
            last.shutdown(socket.SHUT_WR)
            last.recv(1)
        with self._closed:
            assert self._closed.wait_for(lambda: not self._connections, WAIT_SECONDS_MAX), "a connection stays open"

    def fail(self, fault: str) -> None:
        self.works.clear()
        self.fault, self.faulted_requests = fault, 0

    def recover(self) -> None:
        self.fault = None
        self.works.set()

    def close(self) -> None:
        self.recover()
        self.shutdown()
        self.server_close()


class Forwarder(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: Proxy

    def handle(self) -> None:
        # The tests kill clients in the middle of requests, and clients refuse certificates.
        with contextlib.suppress(ConnectionError, ssl.SSLError):
            super().handle()

    def log_message(self, *_: object) -> None:
        pass

    def serve(self) -> None:
        length = int(self.headers.get("content-length", 0))
        body, fault = self.rfile.read(length), self.server.fault
        self.server.faulted_requests += fault is not None
        if fault == "refuse" or len(body) < length:
            self.close_connection = True
        elif fault == "unavailable":
            self.send_error(http.HTTPStatus.SERVICE_UNAVAILABLE)
        elif fault == "lose_response":
            self.forward(body)
            self.close_connection = True
        elif not self.server.rule(self, body):
            if fault == "hang":
                self.server.works.wait()
            self.respond(*self.forward(body))

    do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = serve

    def is_download(self) -> bool:
        return self.command == "GET" and "list-type=" not in self.path

    def is_bulk_delete(self) -> bool:
        return self.command == "POST" and "?delete" in self.path

    def has_checksum(self) -> bool:
        return any(name.lower().startswith("x-amz-checksum-") for name in self.headers)

    def reject(self, status: int, code: str, message: str) -> bool:
        """Responds with an error of S3."""
        content = f"<Error><Code>{code}</Code><Message>{message}</Message></Error>".encode()
        self.send_response(status)
        self.send_header("content-length", str(len(content)))
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(content)
        return True

    def cut_response(self, body: bytes) -> bool:
        """Sends half of the response, and closes the connection."""
        response, content = self.forward(body)
        self.respond(response, content[: len(content) // 2])
        self.close_connection = True
        return True

    def stay_silent(self) -> bool:
        """Sends nothing until the client closes the connection."""
        self.rfile.read()
        self.close_connection = True
        return True

    def forward(self, body: bytes) -> tuple[http.client.HTTPResponse, bytes]:
        with contextlib.closing(http.client.HTTPConnection(HOST, self.server.minio.port)) as connection:
            connection.request(self.command, self.path, body, dict(self.headers))
            response = connection.getresponse()
            content = response.read()
        path, _, query = self.path.partition("?")
        is_multipart = "uploadId=" in query
        if response.status == http.HTTPStatus.OK and self.command == ("POST" if is_multipart else "PUT"):
            self.server.uploads.append(Upload(urllib.parse.unquote(path), time.time(), is_multipart))
        return response, content

    def respond(self, response: http.client.HTTPResponse, content: bytes) -> None:
        self.send_response_only(response.status)
        for name, value in response.getheaders():
            if name.lower() != "transfer-encoding":
                self.send_header(name, value)
        if response.getheader("content-length") is None:
            self.send_header("content-length", str(len(content)))
        self.end_headers()
        self.wfile.write(content)
