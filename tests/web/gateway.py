"""A proxy that demands a client certificate, renews its certificates, and can respond by itself."""

import contextlib
import select
import socket
import ssl

from kit.launcher import HOST, openssl
from kit.relay import CHUNK_BYTES, Relay

NEW_CERTIFICATE = ["req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes"]


class Gateway(Relay):
    name = "gateway"

    def __init__(self, directory, target_port):
        self.directory, self.response = directory, None
        self.issue()
        super().__init__(target_port)
        self.url = self.url.replace("http:", "https:")
        self.options = [f"--{name}={directory / name}.pem" for name in ("cacert", "cert", "key")]

    def issue(self):
        """Replaces the CA, and the certificate and key that both sides use."""
        ca, ca_key, cert, key = (self.directory / f"{name}.pem" for name in ("cacert", "cakey", "cert", "key"))
        openssl(*NEW_CERTIFICATE, "-subj", "/CN=ca", "-keyout", ca_key, "-out", ca)
        extensions = ["-addext", f"subjectAltName=IP:{HOST}", "-addext", "basicConstraints=CA:false"]
        signed = ["-CA", ca, "-CAkey", ca_key, *extensions]
        openssl(*NEW_CERTIFICATE, "-subj", "/CN=user", *signed, "-keyout", key, "-out", cert)
        context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=ca)
        context.load_cert_chain(cert, key)
        context.verify_mode = ssl.CERT_REQUIRED
        context.verify_flags &= ~ssl.VERIFY_X509_STRICT
        self.context = context

    def reconnect(self):
        self.cut()
        self.mend()

    def _serve(self, connection):
        with contextlib.suppress(OSError), contextlib.ExitStack() as stack:
            # A cut shuts this descriptor down, without touching the state of TLS.
            plain = stack.enter_context(connection.dup())
            with self._lock:
                self._sockets.add(plain)
                response, port, context = self.response, self.target_port, self.context
            stack.callback(self._forget, plain)
            client = stack.enter_context(context.wrap_socket(connection, server_side=True))
            if response:
                self._respond(client, *response)
                return
            server = stack.enter_context(socket.create_connection((HOST, port)))
            # Only one thread may use a TLS socket.
            while True:
                for source in select.select([client, server], [], [])[0]:
                    if not (chunk := source.recv(CHUNK_BYTES)):
                        return
                    (server if source is client else client).sendall(chunk)

    def _forget(self, plain):
        with self._lock:
            self._sockets.discard(plain)

    def _respond(self, client, status, body):
        client.recv(CHUNK_BYTES)
        head = f"HTTP/1.1 {status} -\r\nconnection: close\r\ncontent-length: {len(body)}\r\n\r\n"
        client.sendall((head + body).encode())
        while client.recv(CHUNK_BYTES):
            pass
