"""The addresses of a cluster, and the choice among them."""

import os
import ssl
from collections.abc import Sequence
from urllib.parse import urlsplit

Tls = ssl.SSLContext | str | os.PathLike[str] | None


class Endpoints:
    def __init__(self, endpoints: str | Sequence[str], tls: Tls) -> None:
        urls = endpoints.split(",") if isinstance(endpoints, str) else endpoints
        self.urls = [*dict.fromkeys(map(_checked, urls))]
        if not self.urls:
            raise ValueError("give at least one endpoint")
        schemes = {urlsplit(url).scheme for url in self.urls}
        if tls is not None and "http" in schemes:
            raise ValueError("tls needs endpoints that start with https://")
        if "https" in schemes and not isinstance(tls, ssl.SSLContext):
            tls = _context(None if tls is None else os.fspath(tls))
        self.tls = tls if isinstance(tls, ssl.SSLContext) else None
        self.current = self.urls[0]

    def after(self, url: str) -> str:
        return self.urls[(self.urls.index(url) + 1) % len(self.urls)]

    def leave(self, url: str) -> None:
        """Moves on to the next endpoint, unless another call has done so."""
        if self.current == url:
            self.current = self.after(url)


def _context(ca_file: str | None) -> ssl.SSLContext:
    try:
        context = ssl.create_default_context(cafile=ca_file)
    except OSError as error:
        error.add_note(f"tls must name a file with the certificate of a CA, and it is {ca_file!r}")
        raise
    # Python would refuse a CA without `keyUsage`, which revgate, etcd and curl accept.
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    return context


def _checked(url: str) -> str:
    url = url.strip().rstrip("/")
    # The message omits the URL, which may contain a password.
    if url.isascii() and url.isprintable() and not any(character in url for character in "@?# "):
        parts = urlsplit(url if "://" in url else f"http://{url}")
        if parts.scheme in ("http", "https") and parts.hostname and parts.port != 0:
            return parts.geturl()
    raise ValueError("an endpoint has the form http://HOST:PORT or https://HOST:PORT, and may have a path")
