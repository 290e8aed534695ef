"""Runs etcd or revgate. As with kubeadm, kube-apiserver connects with TLS and a client certificate."""

import os

from kit import launcher
from kit.client import fetch_json
from processes import shell, until

REVGATE = os.environ["REVGATE"]
SERVERS = {"etcd": [os.environ["ETCD_BINARY"]], "revgate": [REVGATE, "serve"]}
RESTORE_TOOLS = {"etcd": "etcdutl snapshot restore", "revgate": f"{REVGATE} snapshot restore --keep-revision"}
FLAGS = "--cert-file=store.crt --key-file=store.key --trusted-ca-file=ca.crt --client-cert-auth --watch-progress-notify-interval=5s"


def create_certificates():
    request = "openssl req -x509 -newkey rsa:2048 -nodes"
    shell(f"""
        {request} -subj /CN=ca -keyout ca.key -out ca.crt
        {request} -subj /CN=store -keyout store.key -out store.crt -CA ca.crt -CAkey ca.key \
            -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1
    """)


def plain_url(member):
    """Returns the URL for the scenario's own requests."""
    return f"http://127.0.0.1:{2100 + member}"


class Store:
    """A new cluster, empty or restored from a snapshot."""

    def __init__(self, kind, size=1, snapshot=None):
        command = [*SERVERS[kind], *FLAGS.split()]
        self.members = [launcher.Member(command, f"{kind}-{number + 1}-of-{size}", scheme="https") for number in range(size)]
        self.urls = [member.url for member in self.members]
        launcher.form_cluster(self.members)
        for number, member in enumerate(self.members):
            member.listen_urls += f",{plain_url(number)}"
            shell(f"rm -rf {member.data_dir}")
            if snapshot:
                shell(f"{RESTORE_TOOLS[kind]} {snapshot} --name={member.name} {' '.join(member.identity())}")
            member.start()
        until(self.leader, "the store has a leader")

    def call(self, path, request, member=0):
        return fetch_json(f"{plain_url(member)}/v3/{path}", "POST", request, seconds=60)

    def revision(self):
        return int(self.call("kv/range", {"key": "AA=="})["header"]["revision"])

    def leader(self):
        """Returns the process of the leader, or None."""
        for member, process in enumerate(self.members):
            process.assert_running()
            status = self.call("maintenance/status", {}, member)
            if status.get("leader") == status["header"]["member_id"]:
                return process
        return None

    def move_to(self, kind, size):
        """Stops this store, and returns a new one with the same data."""
        shell(f"rm -f snapshot.db; {REVGATE} snapshot save snapshot.db --endpoint {plain_url(0)}")
        self.stop()
        return Store(kind, size, "snapshot.db")

    def stop(self):
        for member in self.members:
            member.kill()
