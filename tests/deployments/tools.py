"""Installs and starts members like each deployment tool. Only addresses, ports and the root directory differ."""


from certificates import EC_SEC1, RSA_PKCS1, RSA_PKCS8, create, names_of
from clients import Client, probe
from host import ORIGINAL
from kit.client import b64

GO_AUTHORITY = ["keyUsage=critical,digitalSignature,keyEncipherment,keyCertSign", "basicConstraints=critical,CA:TRUE"]
GO_LEAF = ["keyUsage=critical,digitalSignature,keyEncipherment"]
OPENSSL_AUTHORITY = ["basicConstraints=critical,CA:TRUE"]
BOTH_USAGES = "extendedKeyUsage=serverAuth,clientAuth"
CLIENT_USAGE = "extendedKeyUsage=clientAuth"


class Tool:
    """The constructor of a tool installs the certificates, and sets `client` and `peer_authority`."""

    # True if the tool starts one member, and adds the others as learners.
    grows = False
    data_dir = "var/lib/etcd"

    def start(self, host, members):
        """Starts a member for the first time. `members` includes it."""
        raise NotImplementedError

    def restart(self, host, members):
        self.start(host, members)

    def wait_until_ready(self, host):
        host.wait_until("sends READY=1", lambda: host.receive("READY=1"))

    def check_http(self, host):
        check_gateway(self.client, host.client_port)


def check_gateway(client, port):
    found = client.https(port, "/v3/kv/range", {"key": b64(b"node1")})
    assert found["count"] == "1", found
    assert client.https(port, "/health")["health"] == "true"


class Kubeadm(Tool):
    """`kubeadm init`, two times `kubeadm join`, and `kubeadm upgrade` as the restart."""

    grows = True
    probes = ["/livez", "/readyz"]

    def __init__(self, work, hosts):
        authority = create(work / "ca", "etcd-ca", RSA_PKCS1, [*GO_AUTHORITY, "subjectAltName=DNS:etcd-ca"])
        leaf = [*GO_LEAF, "basicConstraints=critical,CA:FALSE"]
        for host in hosts:
            directory = host.root / "etc/kubernetes/pki/etcd"
            authority.install(directory / "ca.crt")
            for file in ("server", "peer"):
                create(directory / file, host.name, RSA_PKCS1, [*leaf, BOTH_USAGES, names_of(host)], authority)
        identity = create(work / "client", "kube-apiserver-etcd-client", RSA_PKCS1, [*leaf, CLIENT_USAGE], authority)
        self.client, self.peer_authority = Client(authority, identity), authority

    def start(self, host, members):
        state = ["--initial-cluster-state=existing"] if len(members) > 1 else []
        host.run(host.lines("kubeadm.args", members) + state)

    def restart(self, host, members):
        # An upgrade writes the manifest of `kubeadm init` on each host.
        self.start(host, [host])

    def wait_until_ready(self, host):
        for path in self.probes:
            host.wait_until(f"passes the probe {path}", lambda path=path: probe(host.metrics_port, path))


class KubeadmExternal(Kubeadm):
    """The manifests of an older kubeadm for etcd 3.5, on three hosts that start together."""

    grows = False
    probes = ["/health?serializable=false", "/health?exclude=NOSPACE&serializable=true"]

    def start(self, host, members):
        arguments = [*host.lines("kubeadm.args", members), "--initial-cluster-state=new"]
        # etcd 3.7 has only the new names.
        if not ORIGINAL:
            arguments.remove("--feature-gates=InitialCorruptCheck=true")
            arguments.remove("--watch-progress-notify-interval=5s")
            arguments.append("--experimental-initial-corrupt-check=true")
            arguments.append("--experimental-watch-progress-notify-interval=5s")
        host.run(arguments)

    restart = start


def variables_of(lines):
    """Parses an EnvironmentFile of systemd."""
    return {name: value.strip('"') for name, value in (line.split("=", 1) for line in lines)}


class Debian(Tool):
    """The unit of the package etcd-server, with certificates from plain openssl commands."""

    data_dir = "var/lib/etcd/default"

    def __init__(self, work, hosts):
        authority = create(work / "ca", "etcd-ca", RSA_PKCS8, OPENSSL_AUTHORITY)
        for host in hosts:
            authority.install(host.root / "etc/etcd/ca.crt")
            create(host.root / "etc/etcd/member", host.name, RSA_PKCS8, [names_of(host)], authority)
        # Without extensions, OpenSSL 3.0 creates X.509 version 1.
        identity = create(work / "client", "client", RSA_PKCS8, [], authority)
        self.client, self.peer_authority = Client(authority, identity), authority

    def start(self, host, members):
        unit = {"ETCD_NAME": host.name, "ETCD_DATA_DIR": str(host.root / self.data_dir)}
        variables = unit | variables_of(host.lines("debian.env", members))
        # etcd 3.7 refuses this former default.
        if ORIGINAL:
            del variables["ETCD_DISCOVERY_FALLBACK"]
        host.start_service(variables["DAEMON_ARGS"].split(), variables)


class Kubespray(Tool):
    """The role `etcd` of kubespray, which runs members as systemd units."""

    def __init__(self, work, hosts):
        authority = create(work / "ca", "etcd-ca", RSA_PKCS8, OPENSSL_AUTHORITY)
        leaf = [BOTH_USAGES, "basicConstraints=CA:FALSE", names_of(*hosts)]
        for host in hosts:
            directory = host.root / "etc/ssl/etcd/ssl"
            authority.install(directory / "ca.pem")
            member = create(work / f"member-{host.name}", f"etcd-member-{host.name}", RSA_PKCS8, leaf, authority)
            member.install(directory / f"member-{host.name}.pem", directory / f"member-{host.name}-key.pem")
        identity = create(work / "admin", "etcd-admin-node1", RSA_PKCS8, leaf, authority)
        self.client, self.peer_authority = Client(authority, identity), authority

    def start(self, host, members, state="new"):
        host.start_service([], variables_of(host.lines("kubespray.env", members, state=state)))

    def restart(self, host, members):
        self.start(host, members, "existing")


class K3s(Tool):
    """The configuration files of k3s, which has one authority for clients and one for peers."""

    grows = True
    data_dir = "server/db/etcd"

    def __init__(self, work, hosts):
        server, peer = (create(work / name, f"etcd-{name}-ca@1", EC_SEC1, GO_AUTHORITY) for name in ("server", "peer"))
        for host in hosts:
            directory = host.root / "server/tls/etcd"
            for name, file, authority in ("server", "server-client", server), ("peer", "peer-server-client", peer):
                authority.install(directory / f"{name}-ca.crt")
                self.issue(directory / file, f"etcd-{name}", [BOTH_USAGES, names_of(host)], authority)
        identity = self.issue(work / "client", "etcd-client", [CLIENT_USAGE], server)
        self.client, self.peer_authority = Client(server, identity), peer

    @staticmethod
    def issue(path, name, extensions, authority):
        """Creates a certificate, followed by that of its authority in the same file."""
        made = create(path, name, EC_SEC1, [*GO_LEAF, *extensions], authority)
        made.certificate.write_bytes(made.certificate.read_bytes() + authority.certificate.read_bytes())
        return made

    def start(self, host, members):
        if len(members) == 1:
            self.launch(host, host.lines("k3s.yaml", members, state="new"))
        else:
            self.launch(host, host.lines("k3s.yaml", members, state="existing"), omit=("initial-advertise-peer-urls",))

    def restart(self, host, members):
        self.launch(host, host.lines("k3s.yaml", members, state=""), omit=("initial-",))

    def launch(self, host, lines, omit=()):
        """Starts a member without the keys that have a prefix in `omit`. k3s keeps two files in the data directory."""
        directory = host.root / self.data_dir
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        (directory / "name").write_text(host.name)
        (directory / "config").write_text("".join(f"{line}\n" for line in lines if not line.startswith(omit)))
        host.run([f"--config-file={directory / 'config'}"])

    def wait_until_ready(self, host):
        host.wait_until("is healthy", lambda: probe(host.metrics_port, "/health?serializable=false"))

    def check_http(self, host):
        check_gateway(self.client, host.http_port)
        assert Client(self.client.authority, None).is_refused("127.0.0.1", host.http_port)
        assert Client(self.peer_authority, self.client.identity).is_refused(host.address, host.peer_port)
        try:
            self.client.https(host.client_port, "/version")
        except OSError:
            return
        raise AssertionError(f"{host.name} serves HTTP on its gRPC port, although listen-client-http-urls is set")


TOOLS = {"kubeadm": Kubeadm, "kubeadm_external": KubeadmExternal, "debian": Debian, "kubespray": Kubespray, "k3s": K3s}
