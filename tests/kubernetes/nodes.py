"""Simulates the parts of Kubernetes outside the control plane: kubelets, a volume provisioner and DNS.

DNS follows the EndpointSlices with a delay, like a cache. The name of a new pod is therefore unknown at first, and the name of a
replaced pod has the old address. There is no kube-proxy: the name of the client service resolves to its ready pods without delay.
"""

import collections
import pathlib
import signal
import threading
import time

from control_plane import CORE, api, shell, start_daemon
from pod import POLL_SECONDS, Pod

HOST_ADDRESS = "10.1.0.1"
DOMAIN = "default.svc.cluster.local"
DNS_DELAY_SECONDS = 2
NODES, ZONES = 6, 3


def create_network():
    shell(f"""
        mount -t tmpfs run /run
        ip link set lo up
        ip link add pods address 02:00:00:00:00:01 up type bridge mcast_snooping 0
        ip address add {HOST_ADDRESS}/16 dev pods
        ip address add fd00:2::1/64 dev pods nodad
        echo 'nameserver {HOST_ADDRESS}' >resolv.conf
        mount --bind resolv.conf /etc/resolv.conf
    """)


def register_nodes():
    for number in range(NODES):
        name = f"node-{number}"
        labels = {"kubernetes.io/hostname": name, "topology.kubernetes.io/zone": f"zone-{number % ZONES}"}
        status = {"capacity": {"cpu": "8", "memory": "32Gi", "pods": "100"}, "conditions": [{"type": "Ready", "status": "True"}]}
        api("/api/v1/nodes", "POST", {"metadata": {"name": name, "labels": labels}, "status": status})
        api(f"/api/v1/nodes/{name}", "PATCH", {"spec": {"taints": None}})
    api("/apis/storage.k8s.io/v1/storageclasses", "POST", {
        "metadata": {"name": "directory", "annotations": {"storageclass.kubernetes.io/is-default-class": "true"}},
        "provisioner": "example.com/directory", "volumeBindingMode": "WaitForFirstConsumer", "allowVolumeExpansion": True,
    })


def provision_volumes():
    for claim in api(f"{CORE}/persistentvolumeclaims")["items"]:
        metadata, spec = claim["metadata"], claim["spec"]
        if "volumeName" not in spec and "volume.kubernetes.io/selected-node" in metadata.get("annotations", {}):
            api("/api/v1/persistentvolumes", "POST", {"metadata": {"name": metadata["uid"]}, "spec": {
                "claimRef": {key: metadata[key] for key in ("name", "namespace", "uid")}, "hostPath": {"path": "/unused"},
                "capacity": spec["resources"]["requests"], "accessModes": spec["accessModes"], "storageClassName": "directory",
            }})


def dns_records():
    for group in api("/apis/discovery.k8s.io/v1/namespaces/default/endpointslices")["items"]:
        service = f"{group['metadata']['labels']['kubernetes.io/service-name']}.{DOMAIN}"
        for endpoint in group["endpoints"] or []:
            if endpoint["conditions"]["ready"]:
                host = f"{endpoint['hostname']}.{service}" if "hostname" in endpoint else ""
                yield f"{endpoint['addresses'][0]} {service} {host}\n"


class Nodes(threading.Thread):
    def __init__(self):
        super().__init__(daemon=True)
        # Started pods by name.
        self.pods = {}
        # Names of pods that must not start yet.
        self.blocked = set()
        # A test holds this lock while requests to the API server can fail.
        self.polling = threading.Lock()
        self.hosts = pathlib.Path("hosts").absolute()
        self.hosts.touch()
        self.delayed = collections.deque(maxlen=int(DNS_DELAY_SECONDS / POLL_SECONDS))
        self.dns = start_daemon("dns", f"dnsmasq --no-daemon --no-resolv --no-hosts --local=/#/ --addn-hosts='{self.hosts}'")
        register_nodes()

    def run(self):
        while True:
            time.sleep(POLL_SECONDS)
            with self.polling:
                provision_volumes()
                for manifest in api(f"{CORE}/pods?fieldSelector=spec.nodeName!=")["items"]:
                    self.sync_pod(manifest)
                self.sync_dns()

    def sync_pod(self, manifest):
        name, uid = manifest["metadata"]["name"], manifest["metadata"]["uid"]
        pod = self.pods.get(name)
        is_started = pod is not None and pod.metadata["uid"] == uid
        if "deletionTimestamp" in manifest["metadata"]:
            if is_started and pod.is_alive():
                pod.deleted.set()
            else:
                api(f"{CORE}/pods/{name}", "DELETE", {"gracePeriodSeconds": 0, "preconditions": {"uid": uid}})
        elif not is_started and name not in self.blocked:
            self.pods[name] = Pod(manifest)
            self.pods[name].start()

    def sync_dns(self):
        records = sorted(dns_records())
        self.delayed.append([record for record in records if "-headless." in record])
        text = "".join(self.delayed[0] + [record for record in records if "-headless." not in record])
        if self.hosts.read_text() != text:
            self.hosts.write_text(text)
            self.dns.send_signal(signal.SIGHUP)
