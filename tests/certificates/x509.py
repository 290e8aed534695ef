"""Writes certificates and revocation lists, including malformed ones that no tool would create. openssl signs them."""

import base64
import dataclasses
import functools
import ipaddress
import itertools
import pathlib
import time

from kit.launcher import openssl

DAY = 86400
KEY_OPTIONS = {
    **{curve: ["EC", "-pkeyopt", f"ec_paramgen_curve:{curve}"] for curve in ("P-256", "P-384", "P-521", "secp256k1")},
    **{f"rsa{bits}": ["RSA", "-pkeyopt", f"rsa_keygen_bits:{bits}"] for bits in (1024, 2048, 3072)},
    "rsa-exponent-3": ["RSA", "-pkeyopt", "rsa_keygen_pubexp:3"],
    "rsa-exponent-33-bits": ["RSA", "-pkeyopt", f"rsa_keygen_pubexp:{2**32 + 1}"],
    "rsa-pss": ["RSA-PSS"],
    "ed25519": ["ED25519"],
    "ed448": ["ED448"],
}
# For each hash: the end of the OID with RSA, the end of the OID with ECDSA, and the end of its own OID.
HASHES = {
    "md5": ("4", None, None),
    "sha1": ("5", "1", None),
    "sha224": ("14", "3.1", "4"),
    "sha256": ("11", "3.2", "1"),
    "sha384": ("12", "3.3", "2"),
    "sha512": ("13", "3.4", "3"),
}
NULL = b"\x05\x00"
TRUE = b"\x01\x01\xff"
SERIALS = itertools.count(1000)


def tagged(tag, *parts):
    body = b"".join(parts)
    size = len(body).to_bytes(2, "big").lstrip(b"\0")
    return bytes([tag]) + (bytes([len(body)]) if len(body) < 128 else bytes([128 + len(size)]) + size) + body


def sequence(*parts):
    return tagged(0x30, *parts)


def integer(number):
    return tagged(2, number.to_bytes(number.bit_length() // 8 + 1, "big", signed=True))


def oid(text):
    first, second, *rest = map(int, text.split("."))
    body = b""
    for arc in [40 * first + second, *rest]:
        shifts = range((max(arc.bit_length(), 1) - 1) // 7 * 7, -1, -7)
        body += bytes(arc >> shift & 127 | (128 if shift else 0) for shift in shifts)
    return tagged(6, body)


def moment(days):
    return tagged(0x17, time.strftime("%y%m%d%H%M%SZ", time.gmtime(time.time() + days * DAY)).encode())


def name(value):
    """Returns a distinguished name with a common name, which is a text or an encoded string."""
    value = tagged(12, value.encode()) if isinstance(value, str) else value
    return sequence(tagged(0x31, sequence(oid("2.5.4.3"), value)))


def extension(identifier, value, critical=False):
    return sequence(oid(identifier), TRUE if critical else b"", tagged(4, value))


def general_name(text):
    kind, value = text.split(":", 1)
    if kind == "IP" and "/" in value:
        network = ipaddress.ip_network(value)
        return tagged(0x87, network.network_address.packed, network.netmask.packed)
    if kind == "IP":
        return tagged(0x87, ipaddress.ip_address(value).packed)
    if kind == "dir":
        return tagged(0xA4, name(value))
    return tagged({"email": 0x81, "DNS": 0x82, "URI": 0x86}[kind], value.encode())


def pem(label, der):
    return f"-----BEGIN {label}-----\n{base64.encodebytes(der).decode()}-----END {label}-----\n"


@dataclasses.dataclass
class Key:
    kind: str
    path: str
    public: bytes

    def algorithm(self, digest, salt):
        """Returns the identifier of a signature algorithm. `salt` selects RSA-PSS."""
        with_rsa, with_ecdsa, own = HASHES[digest]
        if self.kind.startswith("ed"):
            return sequence(oid("1.3.101.112" if self.kind == "ed25519" else "1.3.101.113"))
        if not self.kind.startswith("rsa"):
            return sequence(oid(f"1.2.840.10045.4.{with_ecdsa}"))
        if salt is None:
            return sequence(oid(f"1.2.840.113549.1.1.{with_rsa}"), NULL)
        hashed = sequence(oid(f"2.16.840.1.101.3.4.2.{own}"), NULL)
        mask = sequence(oid("1.2.840.113549.1.1.8"), hashed)
        parameters = sequence(tagged(0xA0, hashed), tagged(0xA1, mask), tagged(0xA2, integer(salt)))
        return sequence(oid("1.2.840.113549.1.1.10"), parameters)

    def sign(self, body, digest="sha256", salt=None):
        """Returns the body with its signature."""
        pathlib.Path("body").write_bytes(body)
        options = [] if self.kind.startswith("ed") else ["-digest", digest]
        if salt is not None:
            options += ["-pkeyopt", "rsa_padding_mode:pss", "-pkeyopt", f"rsa_pss_saltlen:{salt}"]
        signature = openssl("pkeyutl", "-sign", "-rawin", "-in", "body", "-inkey", self.path, *options)
        return sequence(body, self.algorithm(digest, salt), tagged(3, b"\0", signature))


@functools.cache
def key(kind, role):
    """Returns a key in the working directory. Certificates with the same role share their keys, which saves time."""
    path = f"{kind}-{role}.key"
    curve, _, form = kind.partition(" ")
    openssl("genpkey", "-out", path, "-algorithm", *KEY_OPTIONS[curve])
    if form:
        pathlib.Path(path).write_bytes(openssl("pkey", "-in", path, "-ec_conv_form", form))
    return Key(kind, path, openssl("pkey", "-in", path, "-pubout", "-outform", "DER"))


@dataclasses.dataclass
class Certificate:
    """A certificate before it is signed. `digest`, `salt` and `signer` describe the signature on it."""

    extensions: list
    kind: str = "P-256"
    version: int = 3
    days: tuple = (-1, 1)
    digest: str = "sha256"
    salt: int | None = None
    signer: str | None = None
    subject: bytes | None = None
    inner_digest: str | None = None
    revoked: bool = False
    serial: int = dataclasses.field(default_factory=lambda: next(SERIALS))

    def encode(self, subject, own_key, issuer, issuer_key):
        issuer_key = key(issuer_key.kind, self.signer) if self.signer else issuer_key
        body = sequence(
            tagged(0xA0, integer(self.version - 1)) if self.version > 1 else b"",
            integer(self.serial),
            issuer_key.algorithm(self.inner_digest or self.digest, self.salt),
            issuer,
            sequence(*map(moment, self.days)),
            subject,
            own_key.public,
            tagged(0xA3, sequence(*self.extensions)) if self.extensions else b"",
        )
        return issuer_key.sign(body, self.digest, self.salt)


def revocation_list(serials):
    signer = key("P-256", "list")
    entries = sequence(*(sequence(integer(serial), moment(-1)) for serial in serials))
    algorithm = signer.algorithm("sha256", None)
    return signer.sign(sequence(integer(1), algorithm, name("list"), moment(-1), moment(1), entries))
