"""Runs commands on the hosts of nodes.sh."""

import json
import os
import re
import subprocess
import textwrap
import time
from functools import partial
from pathlib import Path

from block import block
from kit import client

ROOT = Path(__file__).resolve().parents[2]
ADDRESSES = {"a": "10.0.0.11", "b": "10.0.0.12", "c": "10.0.0.13"}
PKI = "/etc/kubernetes/pki/etcd"
TLS = f"--cacert {PKI}/ca.crt --cert {PKI}/peer.crt --key {PKI}/peer.key"
WAIT_SECONDS_MAX = 600

until = partial(client.until, interval=2, seconds=WAIT_SECONDS_MAX, tolerate=())


def documented(page, heading, language="sh", index=0):
    """Returns a code block of the manual, also one in a list."""
    text = (ROOT / "docs" / page).read_text()
    text = re.sub(r"^   ```.*?^   ```$", lambda found: textwrap.dedent(found[0]), text, flags=re.MULTILINE | re.DOTALL)
    copy = Path(page)
    copy.write_text(text)
    return block(copy, heading, language, index)


class Hosts:
    def __init__(self, directory):
        self.directory = directory

    def control(self, action, *arguments, succeeds=True, **variables):
        """Returns the output of nodes.sh. With `succeeds=None`, a failure gives None."""
        command = ["timeout", str(WAIT_SECONDS_MAX), ROOT / "tests/hosts/nodes.sh", action, self.directory, *arguments]
        done = subprocess.run(
            command, stdin=subprocess.DEVNULL, capture_output=True, text=True, env=os.environ | variables
        )
        if succeeds:
            step = " ".join(arguments).replace("bash -eo pipefail -c ", "").partition("\n")[0]
            print(time.strftime("%X"), action, step[:120], flush=True)
            assert done.returncode == 0, f"{arguments}\n{done.stdout}\n{done.stderr}"
        return done.stdout if done.returncode == 0 else None

    def run(self, host, script, succeeds=True):
        return self.control("exec", host, "bash", "-eo", "pipefail", "-c", script, succeeds=succeeds)

    def wait(self, host, script):
        until(lambda: self.run(host, script, succeeds=None) is not None, script)

    def init(self, joining):
        """Creates a cluster on the host a. The others join with the configuration of this name."""
        self.run("a", "kubeadm init --config /etc/kubeadm.yaml --upload-certs")
        for host in "bc":
            self.run(host, f"kubeadm join --config /etc/kubeadm-{joining}.yaml")

    def change_configuration(self, change):
        """Does what a person does with `kubectl edit configmap kubeadm-config`."""
        kubectl = "kubectl --namespace kube-system"
        old = json.loads(self.run("a", f"{kubectl} get configmap kubeadm-config --output json"))["data"]
        new = {"ClusterConfiguration": change(old["ClusterConfiguration"])}
        assert new != old
        Path("patch.json").write_text(json.dumps({"data": new}))
        self.run("a", f"{kubectl} patch configmap kubeadm-config --patch-file patch.json")

    def voters(self, host, port=2379):
        output = self.run(host, f"etcdctl --endpoints https://127.0.0.1:{port} {TLS} member list -w json", None)
        members = json.loads(output or "{}").get("members", [])
        return sorted(member.get("name", "") for member in members if not member.get("isLearner"))

    def metrics(self, host, port):
        return self.run(host, f"curl -fsS 127.0.0.1:{port}/metrics", None) or ""

    def served_certificate(self, host, port):
        connect = f"openssl s_client -connect 127.0.0.1:{port} -cert {PKI}/peer.crt -key {PKI}/peer.key"
        return self.run(host, f"({connect} || true) | openssl x509 -noout -serial", None)

    def renew(self, host, port, script):
        """Runs a script that renews certificates, and waits until the store uses the new one."""
        show = f"openssl x509 -noout -serial -in {PKI}/server.crt"
        old = self.run(host, show)
        self.run(host, script)
        new = self.run(host, show)
        assert new != old
        until(lambda: self.served_certificate(host, port) == new, "the store has the new certificate")
