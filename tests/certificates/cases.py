"""The certificates to try. Each case is a path from the trusted certificate to the leaf."""

from x509 import NULL, TRUE, Certificate, extension, general_name, integer, oid, sequence, tagged

LOOPBACK = "IP:127.0.0.1"
PURPOSES = {"server": "1.3.6.1.5.5.7.3.1", "client": "1.3.6.1.5.5.7.3.2", "any": "2.5.29.37.0", "other": "1.2.3"}
SIGNS_DATA, SIGNS_CERTIFICATES = b"\x07\x80", b"\x02\x04"


def constraints(is_ca, length=None):
    return extension("2.5.29.19", sequence(TRUE if is_ca else b"", b"" if length is None else integer(length)), True)


def names(*texts, critical=False):
    return extension("2.5.29.17", sequence(*map(general_name, texts)), critical)


def purposes(*kinds):
    return extension("2.5.29.37", sequence(*(oid(PURPOSES[kind]) for kind in kinds)))


def usage(bits):
    return extension("2.5.29.15", tagged(3, bits), True)


def policies(*identifiers):
    return extension("2.5.29.32", sequence(*(sequence(oid(text)) for text in identifiers)), True)


def subtrees(tag, text, critical=True):
    return extension("2.5.29.30", sequence(tagged(tag, sequence(general_name(text)))), critical)


def ca(*extensions, **options):
    return Certificate([constraints(True), *extensions], **options)


def leaf(*extensions, also=(), **options):
    return Certificate([names(LOOPBACK, *also), *extensions], **options)


def versions():
    for version in (1, 2):
        yield f"v{version}-leaf", [ca(), Certificate([], version=version)]
        yield f"v{version}-root", [Certificate([], version=version), leaf()]
        yield f"v{version}-intermediate", [ca(), Certificate([], version=version), leaf()]
    yield "v1-intermediate-with-extensions", [ca(), ca(version=1), leaf()]
    yield "v1-self-signed", [Certificate([], version=1)]
    yield "v1-rsa", [ca(kind="rsa2048"), Certificate([], version=1, kind="rsa2048")]
    yield "v4-leaf", [ca(), leaf(version=4)]


def keys_and_signatures():
    rsa = ["rsa1024", "rsa2048", "rsa3072", "rsa-exponent-3", "rsa-exponent-33-bits", "rsa-pss"]
    for kind in ["P-384", "P-521", "P-256 compressed", "secp256k1", "ed25519", "ed448", *rsa]:
        label, salt = kind.replace(" ", "-"), 32 if kind == "rsa-pss" else None
        yield f"{label}-leaf", [ca(), leaf(kind=kind)]
        yield f"{label}-ca", [ca(), ca(kind=kind), leaf(salt=salt)]
    for kind in ("P-256", "P-384", "P-521", "rsa2048"):
        for digest in ("sha1", "sha224", "sha384", "sha512"):
            yield f"{kind}-{digest}", [ca(kind=kind), leaf(digest=digest)]
    yield "rsa2048-md5", [ca(kind="rsa2048"), leaf(digest="md5")]
    for digest, salt in [("sha256", 32), ("sha384", 48), ("sha512", 64), ("sha256", 64)]:
        yield f"pss-{digest}-salt-{salt}", [ca(kind="rsa2048"), leaf(digest=digest, salt=salt)]
    yield "sha1-on-root", [ca(digest="sha1"), leaf()]
    yield "sha1-on-intermediate", [ca(), ca(digest="sha1"), leaf()]
    yield "wrong-signer", [ca(), leaf(signer="stranger")]
    yield "wrong-signer-of-intermediate", [ca(), ca(signer="stranger"), leaf()]
    yield "two-signature-algorithms", [ca(), leaf(inner_digest="sha384")]


def issuers():
    forms = {
        "good": ca,
        "expired": lambda: ca(days=(-2, -1)),
        "future": lambda: ca(days=(1, 2)),
        "revoked": lambda: ca(revoked=True),
        "ca-false": lambda: Certificate([constraints(False)]),
        "no-constraints": lambda: Certificate([usage(SIGNS_CERTIFICATES)]),
        "cert-sign": lambda: ca(usage(SIGNS_CERTIFICATES)),
        "no-cert-sign": lambda: ca(usage(SIGNS_DATA)),
        "unknown-critical": lambda: ca(extension("1.2.3", NULL, True)),
        **{f"for-{kind}": lambda kind=kind: ca(purposes(kind)) for kind in PURPOSES},
    }
    for label, issuer in forms.items():
        yield f"{label}-root", [issuer(), leaf()]
        yield f"{label}-intermediate", [ca(), issuer(), leaf()]
    for length in (0, 1):
        for count in (length, length + 1):
            path = [Certificate([constraints(True, length)]), *(ca() for _ in range(count)), leaf()]
            yield f"pathlen-{length}-with-{count}", path
    # OpenSSL does not present a leaf with these mistakes.
    yield "repeated-extension", [ca(), ca(constraints(True)), leaf()]
    yield "malformed-purposes", [ca(), ca(extension("2.5.29.37", NULL)), leaf()]
    yield "eight-intermediates", [*(ca() for _ in range(9)), leaf()]


def leaves():
    yield "self-signed", [leaf()]
    yield "self-signed-ca", [leaf(constraints(True))]
    yield "self-signed-expired", [leaf(days=(-2, -1))]
    forms = {
        "expired": leaf(days=(-2, -1)),
        "future": leaf(days=(1, 2)),
        "revoked": leaf(revoked=True),
        "ca-true": leaf(constraints(True)),
        "cert-sign-only": leaf(usage(SIGNS_CERTIFICATES)),
        **{f"for-{kind}": leaf(purposes(kind)) for kind in PURPOSES},
        "for-nothing": leaf(purposes()),
        "unknown-extension": leaf(extension("1.2.3", NULL)),
        "unknown-critical": leaf(extension("1.2.3", NULL, True)),
        "critical-key-id": leaf(extension("2.5.29.14", tagged(4, b"id"), True)),
        "critical-policy": leaf(policies("1.2.3")),
        "repeated-policy": leaf(policies("1.2.3", "1.2.3")),
        "negative-serial": leaf(serial=-5),
        "zero-serial": leaf(serial=0),
        "long-serial": leaf(serial=2**200),
        "bmp-subject": leaf(subject=tagged(30, "é".encode("utf-16-be"))),
        "t61-subject": leaf(subject=tagged(20, b"\xe9")),
        "unprintable-subject": leaf(subject=tagged(19, b"a_b")),
        "spiffe": leaf(also=["URI:spiffe://a.example/b"]),
        "malformed-uri": leaf(also=["URI:http://a b/%zz"]),
        "non-ascii-host": leaf(also=["DNS:é.example"]),
        "odd-hosts": leaf(also=["DNS:a_b", "DNS:127.0.0.1", "DNS:*.example"]),
        "other-address": Certificate([names("IP:127.0.0.2")]),
        "host-only": Certificate([names("DNS:localhost")]),
        "address-in-subject": Certificate([usage(SIGNS_DATA)], subject=tagged(12, b"127.0.0.1")),
        "critical-directory-name": Certificate([names("dir:a", critical=True)]),
    }
    for label, certificate in forms.items():
        yield f"{label}-leaf", [ca(), certificate]


def name_constraints():
    pairs = {
        "host": ("DNS:a.example", "DNS:b.a.example"),
        "other-host": ("DNS:a.example", "DNS:ba.example"),
        "dot-host": ("DNS:.a.example", "DNS:a.example"),
        "wildcard": ("DNS:b.a.example", "DNS:*.a.example"),
        "final-dot": ("DNS:a.example", "DNS:a.example."),
        "address": ("IP:127.0.0.0/8", "DNS:a.example"),
        "other-address": ("IP:192.0.2.0/24", "DNS:a.example"),
        "mailbox": ("email:a.example", "email:ann@a.example"),
        "other-mailbox": ("email:bob@a.example", "email:ann@a.example"),
        "uri": ("URI:a.example", "URI:spiffe://b.a.example/c"),
        "uri-without-host": ("DNS:a.example", "URI:urn:a"),
        "directory": ("dir:a", "DNS:a.example"),
    }
    for label, (base, own) in pairs.items():
        for kind, tag in [("permitted", 0xA0), ("excluded", 0xA1)]:
            yield f"{kind}-{label}", [ca(subtrees(tag, base)), leaf(also=[own])]
    yield "permitted-directory-noncritical", [ca(subtrees(0xA0, "dir:a", critical=False)), leaf()]
    yield "excluded-intermediate", [ca(subtrees(0xA1, "DNS:a.example")), ca(names("DNS:a.example")), leaf()]


def policy_constraints():
    required = extension("2.5.29.36", sequence(tagged(0x80, b"\0")), True)
    yield "required-policy", [ca(), ca(policies("1.2.3"), required), leaf(policies("1.2.3"))]
    yield "required-policy-missing", [ca(), ca(policies("1.2.3"), required), leaf()]
    mapping = extension("2.5.29.33", sequence(sequence(oid("2.5.29.32.0"), oid("1.2.3"))))
    yield "mapped-any-policy", [ca(), ca(policies("1.2.3"), mapping), leaf()]


def all_cases():
    groups = [versions, keys_and_signatures, issuers, leaves, name_constraints, policy_constraints]
    cases = [case for group in groups for case in group()]
    assert len(dict(cases)) == len(cases), "two cases have the same name"
    return dict(cases)
