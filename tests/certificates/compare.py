"""Tries generated certificates against revgate and etcd, in every role in which they check one.

Fails if revgate accepts a certificate that etcd refuses, or if those that only etcd accepts differ from the table in
docs/internals/security.md. Usage: compare.py WORK_DIR, with REVGATE, ETCD and ETCDCTL in the environment.
"""

import concurrent.futures
import contextlib
import os
import pathlib
import re
import socket
import ssl
import sys

import x509
from cases import all_cases
from kit.launcher import Member, Process

ROOT = pathlib.Path(__file__).resolve().parents[2]
WAIT_SECONDS_MAX = 30
# The case that every role must accept. It proves that a refusal is about the certificate.
CONTROL = "good-root"
ENVIRONMENT = {name: value for name, value in os.environ.items() if name in ("PATH", "HOME")}


def write_files(cases):
    """Writes NAME.crt and NAME.key for each case, and the trusted and the revoked certificates of all."""
    trusted = []
    for label, path in cases.items():
        chain, issuer = [], None
        for depth, certificate in enumerate(path):
            own = x509.name(certificate.subject or f"{label} {depth}"), x509.key(certificate.kind, depth)
            chain.insert(0, x509.pem("CERTIFICATE", certificate.encode(*own, *(issuer or own))))
            issuer = own
        trusted.append(chain[-1])
        pathlib.Path(f"{label}.crt").write_text("".join(chain[:-1] or chain))
        pathlib.Path(f"{label}.key").symlink_to(issuer[1].path)
    pathlib.Path("trusted.pem").write_text("".join(trusted))
    revoked = [certificate.serial for path in cases.values() for certificate in path if certificate.revoked]
    pathlib.Path("revoked.der").write_bytes(x509.revocation_list(revoked))


def context(protocol, label, version=ssl.TLSVersion.TLSv1_3):
    """Returns settings that present the certificate of a case, however weak it is, and verify nothing."""
    made = ssl.SSLContext(protocol)
    made.check_hostname, made.verify_mode, made.maximum_version = False, ssl.CERT_NONE, version
    made.set_ciphers("DEFAULT:@SECLEVEL=0")
    if protocol == ssl.PROTOCOL_TLS_SERVER:
        made.num_tickets = 0
    made.load_cert_chain(f"{label}.crt", f"{label}.key")
    return made


def answers(port, label, version):
    """Returns true if a server sends data to a client with the certificate of a case."""
    settings = context(ssl.PROTOCOL_TLS_CLIENT, label, version)
    try:
        with settings.wrap_socket(socket.create_connection(("127.0.0.1", port), WAIT_SECONDS_MAX)) as stream:
            stream.sendall(b"GET /version HTTP/1.1\r\nHost: localhost\r\n\r\n")
            return stream.recv(1) != b""
    except (ssl.SSLError, ConnectionError):
        return False


def completes(listener, label):
    """Returns true if the next client completes a handshake with a server that has the certificate of a case."""
    stream, _ = listener.accept()
    stream.settimeout(WAIT_SECONDS_MAX)
    try:
        context(ssl.PROTOCOL_TLS_SERVER, label).wrap_socket(stream, server_side=True).close()
    except (ssl.SSLError, ConnectionError):
        return False
    return True


def listen():
    listener = socket.create_server(("127.0.0.1", 0))
    listener.settimeout(WAIT_SECONDS_MAX)
    return listener, f"https://127.0.0.1:{listener.getsockname()[1]}"


def member(program, name):
    flags = ["--client-crl-file=revoked.der", "--peer-crl-file=revoked.der"]
    flags += ["--peer-skip-client-san-verification=false"]
    for prefix in ("--", "--peer-"):
        flags += [f"{prefix}cert-file={CONTROL}.crt", f"{prefix}key-file={CONTROL}.key"]
        flags += [f"{prefix}trusted-ca-file=trusted.pem", f"{prefix}client-cert-auth"]
    return Member([*program, *flags], f"{name}.data", scheme="https", peer_scheme="https", env=ENVIRONMENT)


def as_server(system, program, _, cases):
    server = member(program, f"{system}-server")
    client, peer = server.port, server.peer_port
    tls12, tls13 = ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3
    roles = {"client": (client, tls13), "client-tls1.2": (client, tls12), "peer": (peer, tls13)}
    with contextlib.closing(server.start()):
        server.wait_ready(lambda: all(answers(port, CONTROL, tls13) for port in (client, peer)), WAIT_SECONDS_MAX)
        return {(label, role) for label in cases for role, (port, tls) in roles.items() if answers(port, label, tls)}


def as_dialing_member(system, program, _, cases):
    """The member keeps dialing its peers, and meets another certificate each time."""
    listeners, urls = zip(*(listen() for _ in range(8)), strict=True)
    dialer = member([*program, "--heartbeat-interval=100", "--election-timeout=10000"], f"{system}-dialer")
    dialer.cluster += "".join(f",other{number}={url}" for number, url in enumerate(urls))

    def serve(number):
        share = list(cases)[number :: len(listeners)]
        return {(label, "dial") for label in share if completes(listeners[number], label)}

    with contextlib.closing(dialer.start()), concurrent.futures.ThreadPoolExecutor(len(listeners)) as pool:
        return set().union(*pool.map(serve, range(len(listeners))))


def as_command(system, _, tool, cases):
    accepted = set()
    for label in cases:
        listener, url = listen()
        command = [tool, "get", "a", f"--endpoints={url}", "--cacert=trusted.pem"]
        with listener, contextlib.closing(Process(command, f"{system}-command.log", ENVIRONMENT).start()):
            if completes(listener, label):
                accepted.add((label, "command"))
    return accepted


def accepted_by_each(cases):
    """Returns the pairs of case and role that revgate accepts, and those that etcd accepts."""
    systems = {
        "revgate": ([os.environ["REVGATE"], "serve"], os.environ["REVGATE"]),
        "etcd": ([os.environ["ETCD"]], os.environ["ETCDCTL"]),
    }
    with concurrent.futures.ThreadPoolExecutor(6) as pool:
        parts = (as_server, as_dialing_member, as_command)
        runs = [[pool.submit(part, name, *system, cases) for part in parts] for name, system in systems.items()]
        return [set().union(*(run.result() for run in system)) for system in runs]


def documented():
    """Returns the cases in the last column of the table of certificates that only etcd accepts."""
    section = (ROOT / "docs/internals/security.md").read_text().split("\n### Only etcd accepts\n")[1].split("\n#")[0]
    cells = [row.split("|")[-2] for row in section.splitlines() if row.startswith("|")]
    return set(re.findall("`([^`]+)`", " ".join(cells)))


def main():
    os.chdir(sys.argv[1])
    cases = all_cases()
    write_files(cases)
    ours, theirs = accepted_by_each(cases)
    roles = {role for _, role in ours | theirs}
    problems = [f"revgate accepts {label}@{role}, which etcd refuses" for label, role in sorted(ours - theirs)]
    if len(roles) != 5 or any((CONTROL, role) not in ours & theirs for role in roles):
        problems.append(f"{CONTROL} is not accepted in every role")
    # A case that revgate accepts in no role stands alone. Otherwise, the role follows it.
    known = {label for label, _ in ours}
    only_etcd = {f"{label}@{role}" if label in known else label for label, role in theirs - ours}
    page = "docs/internals/security.md"
    problems += [f"only etcd accepts {case}: add it to {page}" for case in sorted(only_etcd - documented())]
    problems += [f"{page} lists {case}, which is no difference" for case in sorted(documented() - only_etcd)]
    print(
        f"{len(cases)} certificates in {len(roles)} roles: both accept {len(ours & theirs)},",
        f"both refuse {len(cases) * len(roles) - len(ours | theirs)},",
        f"only etcd accepts {len(theirs - ours)}, only revgate accepts {len(ours - theirs)}",
    )
    sys.exit("\n".join(problems) or None)


if __name__ == "__main__":
    main()
