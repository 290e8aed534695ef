"""With CLIENT_TLS set, the members, the relay and the proxy of the tests speak TLS."""

import os
import ssl

from kit.launcher import HOST, openssl, reserve_port
from servers import Cluster

IS_ON = bool(os.environ.get("CLIENT_TLS"))
SCHEME = "https" if IS_ON else "http"


def make_certificate(directory):
    """Returns the paths of a self-signed certificate and of its key."""
    certificate, key = directory / "server.crt", directory / "server.key"
    subject = ["-subj", "/CN=test", "-addext", f"subjectAltName=IP:{HOST},DNS:localhost"]
    subject += ["-addext", "basicConstraints=CA:FALSE"]
    openssl("req", "-x509", "-newkey", "ed25519", "-nodes", *subject, "-keyout", key, "-out", certificate)
    return certificate, key


def trust_new_certificate(directory):
    certificate, key = make_certificate(directory)
    os.environ.update(SSL_CERT_FILE=str(certificate), REVGATE_CACERT=str(certificate), TEST_KEY=str(key))


def server_context():
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(os.environ["SSL_CERT_FILE"], os.environ["TEST_KEY"])
    return context


class TlsCluster(Cluster):
    """Each member keeps its plain port for nginx and for the check of its readiness."""

    def start(self):
        for member in self.members:
            if member.url.startswith("http://"):
                member.url = f"https://{HOST}:{self.stack.enter_context(reserve_port()).getsockname()[1]}"
                member.listen_urls += f",{member.url}"
                member.command += [f"--cert-file={os.environ['SSL_CERT_FILE']}", f"--key-file={os.environ['TEST_KEY']}"]
        self.url = self.members[0].url
        super().start()
