"""Runs the containers of a pod as processes, and reports their status like a kubelet.

A pod has its own network namespace and new addresses. A container runs as the pod's user, in a root directory that it cannot write.
All images consist of BusyBox, revgate, rclone and the host's /usr. Resource limits and liveness probes are not enforced.
"""

import base64
import itertools
import pathlib
import re
import shutil
import subprocess
import threading
import time

from control_plane import CORE, REVGATE, api, responds, shell

POLL_SECONDS = 0.25
RESTART_DELAY_SECONDS = 1
HOST_NUMBERS = itertools.count(2)


def entries(kind, name):
    """Returns the data of a secret or a ConfigMap. Raises KeyError if the object is missing."""
    data = (api(f"{CORE}/{kind}/{name}") or {})["data"]
    return {key: base64.b64decode(value).decode() if kind == "secrets" else value for key, value in data.items()}


class Pod(threading.Thread):
    def __init__(self, manifest):
        super().__init__(name=manifest["metadata"]["name"], daemon=True)
        self.metadata, self.spec = manifest["metadata"], manifest["spec"]
        self.number = next(HOST_NUMBERS)
        self.address = f"10.1.{self.number // 256}.{self.number % 256}"
        self.address_v6 = f"fd00:2::{self.number}"
        self.network = f"pod{self.number}"
        self.directory = pathlib.Path(f"pods/{self.number}-{self.name}").absolute()
        self.directory.mkdir(parents=True)
        self.log = self.directory / "output.log"
        self.log.touch()
        self.user = "{runAsUser}:{runAsGroup}".format(**self.spec["securityContext"])
        self.deleted = threading.Event()
        self.process = None
        self.reported = None

    def run(self):
        self.create_network()
        self.report("Pending")
        (main,) = self.spec["containers"]
        succeeded = all(self.supervise(container) for container in [*self.spec.get("initContainers", []), main])
        shell(f"ip link delete {self.network}; ip netns delete {self.network}")
        self.report("Succeeded" if succeeded else "Failed")

    def create_network(self):
        shell(f"""
            ip netns add {self.network}
            ip link add {self.network} up master pods type veth peer name eth0 netns {self.network}
            ip -n {self.network} address add {self.address}/16 dev eth0
            ip -n {self.network} address add {self.address_v6}/64 dev eth0 nodad
            ip -n {self.network} link set eth0 up
            ip -n {self.network} link set lo up
        """)

    def supervise(self, container):
        """Runs a container according to the restart policy. Returns true if it has succeeded."""
        policy = self.spec["restartPolicy"]
        while True:
            try:
                self.process = self.spawn(container)
            except KeyError as error:
                print(f"{self.name} waits for a secret or a ConfigMap: {error}")
            else:
                succeeded = self.wait_for_exit(container) == 0
                if policy == "Never" or (policy == "OnFailure" and succeeded):
                    return succeeded
                self.report("Running")
            if self.deleted.wait(RESTART_DELAY_SECONDS):
                return False

    def wait_for_exit(self, container):
        while self.process.poll() is None:
            self.report("Running", self.is_ready(container))
            if self.deleted.wait(POLL_SECONDS):
                self.process.terminate()
                # A kubelet would kill the process after this time. Here, the timeout fails the test.
                self.process.wait(self.spec["terminationGracePeriodSeconds"])
        return self.process.returncode

    def is_ready(self, container):
        if "readinessProbe" not in container:
            return True
        probe = container["readinessProbe"]["httpGet"]
        (port,) = [port["containerPort"] for port in container["ports"] if port["name"] == probe["port"]]
        return responds(f"{probe['scheme']}://{self.address}:{port}{probe['path']}")

    def report(self, phase, ready=False):
        if self.reported == (phase, ready):
            return
        self.reported = (phase, ready)
        condition = {"type": "Ready", "status": str(ready), "lastTransitionTime": time.strftime("%FT%TZ", time.gmtime())}
        addresses = [{"ip": self.address}, {"ip": self.address_v6}]
        status = {"phase": phase, "conditions": [condition], "podIP": self.address, "podIPs": addresses}
        api(f"{CORE}/pods/{self.name}/status", "PATCH", {"status": status})

    def spawn(self, container):
        variables = self.environment(container)
        entrypoint = "rclone" if "rclone" in container["image"] else "revgate"
        command = [*container.get("command", [entrypoint]), *container["args"]]
        command = [re.sub(r"\$\((\w+)\)", lambda match: variables.get(match[1], match[0]), word) for word in command]
        mounts = [
            f"mount --mkdir --bind -o {'ro' if mount.get('readOnly') else 'rw'} '{self.volume(mount['name'])}' .{mount['mountPath']}"
            for mount in container.get("volumeMounts", [])
        ]
        script = f"""
            mount --mkdir -t tmpfs -o mode=755 root root
            cd root
            for directory in /usr /lib* /dev /proc; do mount --mkdir --rbind $directory .$directory; done
            mkdir bin etc
            /usr/bin/busybox --install -s bin
            touch bin/revgate bin/rclone
            mount --bind '{REVGATE}' bin/revgate
            mount --bind '{shutil.which("rclone")}' bin/rclone
            cp /etc/resolv.conf etc
            {"; ".join(mounts)}
            exec chroot --userspec={self.user} . "$@"
        """
        with self.log.open("a") as log:
            # `ip netns exec` also creates a mount namespace.
            arguments = ["ip", "netns", "exec", self.network, "sh", "-ec", script, "sh", *command]
            return subprocess.Popen(arguments, cwd=self.directory, env=variables, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def environment(self, container):
        fields = {f"metadata.labels['{name}']": value for name, value in self.metadata["labels"].items()}
        fields["metadata.name"] = self.name
        variables = {"PATH": "/bin:/usr/bin:/usr/sbin", "HOME": "/"}
        for source in container.get("envFrom", []):
            variables |= entries("secrets", source["secretRef"]["name"])
        for variable in container.get("env", []):
            name, source = variable["name"], variable.get("valueFrom")
            if not source:
                variables[name] = variable.get("value", "")
            elif "fieldRef" in source:
                variables[name] = fields[source["fieldRef"]["fieldPath"]]
            else:
                (reference,) = source.values()
                data = entries("secrets" if "secretKeyRef" in source else "configmaps", reference["name"])
                if reference["key"] in data or not reference.get("optional"):
                    variables[name] = data[reference["key"]]
        return variables

    def volume(self, name):
        """Prepares the directory of a volume, and returns its path."""
        (volume,) = [volume for volume in self.spec["volumes"] if volume["name"] == name]
        path, files = self.directory / name, {}
        if claim := volume.get("persistentVolumeClaim"):
            path = pathlib.Path("volumes", api(f"{CORE}/persistentvolumeclaims/{claim['claimName']}")["spec"]["volumeName"])
            (path / "lost+found").mkdir(parents=True, exist_ok=True)
        elif "secret" in volume:
            files = entries("secrets", volume["secret"]["secretName"])
        elif "configMap" in volume:
            files = entries("configmaps", volume["configMap"]["name"])
        path.mkdir(exist_ok=True)
        shutil.chown(path, group=self.spec["securityContext"]["fsGroup"])
        path.chmod(0o2770)
        for file, text in files.items():
            (path / file).write_text(text)
        return path.absolute()
