"""An OIDC issuer on loopback."""

import base64
import json
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from kit.launcher import openssl

DISCOVERY = "/.well-known/openid-configuration"


def encoded(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode()


class Handler(BaseHTTPRequestHandler):
    server: Issuer

    def do_GET(self) -> None:
        self.server.credential = self.headers["Authorization"]
        self.server.is_responsive.wait()
        page = self.server.pages[self.path]
        # A text is the target of a redirect. Kubernetes insists on the media type of keys.
        self.send_response(302 if isinstance(page, str) else 200 if "jwk-set" in self.headers["Accept"] else 406)
        self.send_header("Location", str(page)[:20])
        self.end_headers()
        self.wfile.write(json.dumps(page).encode())

    def log_message(self, *_: object) -> None:
        pass


class Issuer(ThreadingHTTPServer):
    def __init__(self, directory: Path) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.url, self.key, self.credential = f"http://127.0.0.1:{self.server_port}", directory / "issuer.key", ""
        self.flags = [f"--oidc-issuer={self.url}", "--oidc-audience=revgate"]
        self.pages: dict[str, object] = {DISCOVERY: {"issuer": self.url, "jwks_uri": f"{self.url}/keys"}}
        self.is_responsive = threading.Event()
        self.is_responsive.set()
        self.rotate()
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def __exit__(self, *_: object) -> None:
        self.is_responsive.set()
        self.shutdown()
        self.server_close()

    def rotate(self) -> None:
        self.key.write_bytes(openssl("genpkey", "-algorithm", "RSA"))
        number = openssl("rsa", "-modulus", "-noout", "-in", self.key).decode().removeprefix("Modulus=")
        self.key_id = number[:43]
        self.pages["/keys"] = {
            "keys": [{"kty": "RSA", "kid": self.key_id, "e": "AQAB", "n": encoded(bytes.fromhex(number))}]
        }

    def token(self, **changes: object) -> str:
        claims = {
            "iss": self.url,
            "aud": ["revgate"],
            "sub": "system:serviceaccount:shop:web",
            "exp": time.time() + 3600,
        }
        parts = [{"alg": "RS256", "kid": self.key_id}, claims | changes]
        text = ".".join(encoded(json.dumps(part).encode()) for part in parts)
        return f"{text}.{encoded(openssl('sha256', '-sign', self.key, data=text.encode()))}"
