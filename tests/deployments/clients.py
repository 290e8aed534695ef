"""Calls members over gRPC, HTTP and plain TLS. A failed call raises an OSError."""

import json
import os
import socket
import ssl
import subprocess

from kit.client import fetch, fetch_json

CALL_SECONDS_MAX = 10


class Client:
    """A client that trusts one authority. `identity` is its certificate, or None."""

    def __init__(self, authority, identity):
        self.authority, self.identity = authority, identity
        self.context = ssl.create_default_context(cafile=authority.certificate)
        # Python 3.13 adds checks that Go does not have, and that the certificates of these tools fail.
        self.context.verify_flags &= ~ssl.VERIFY_X509_STRICT
        if identity:
            self.context.load_cert_chain(identity.certificate, identity.key)

    def etcdctl(self, host, *arguments):
        """Returns the output of etcdctl, which uses the same Go client as kubeadm, k3s and Kubernetes."""
        flags = [
            f"--endpoints={host.client_url}", f"--cacert={self.authority.certificate}",
            f"--cert={self.identity.certificate}", f"--key={self.identity.key}", "--write-out=json",
            f"--dial-timeout={CALL_SECONDS_MAX}s", f"--command-timeout={CALL_SECONDS_MAX}s",
        ]
        done = subprocess.run([os.environ["ETCDCTL"], *flags, *arguments], env={}, capture_output=True, text=True)
        if done.returncode != 0:
            raise OSError(f"etcdctl {' '.join(arguments)} on {host.name}: {done.stderr}")
        return json.loads(done.stdout)

    def https(self, port, path, body=None):
        url, method = f"https://127.0.0.1:{port}{path}", "POST" if body else "GET"
        return fetch_json(url, method, body, seconds=CALL_SECONDS_MAX, context=self.context)

    def is_refused(self, address, port):
        """Returns true if the server ends the handshake with an alert."""
        try:
            with socket.create_connection((address, port), CALL_SECONDS_MAX) as plain:
                with self.context.wrap_socket(plain, server_hostname=address) as connection:
                    # In TLS 1.3, the alert arrives after the client has finished its handshake.
                    connection.recv(1)
        except ssl.SSLError as error:
            if "ALERT" in (error.reason or ""):
                return True
            raise
        except TimeoutError:
            pass
        return False


def probe(port, path):
    return fetch(f"http://127.0.0.1:{port}{path}", seconds=CALL_SECONDS_MAX)
