"""Renders the chart with Helm, and runs its containers as processes."""

import base64
import functools
import json
import os
import pathlib
import re
import shutil
import socket
import ssl
import subprocess
import tempfile
import urllib.request

import yaml

from kit.launcher import Process, free_port

ROOT = pathlib.Path(__file__).parents[2]
CHART = ROOT / "charts" / "revgate"
GUIDES = sorted((ROOT / "docs").glob("kubernetes*.md"))
REVGATE = os.environ.get("REVGATE", str(ROOT / "target" / "release" / "revgate"))
WAIT_SECONDS_MAX = 120

RELEASE, NAMESPACE, FULLNAME = "kv", "prod", "kv-revgate"

SECRET_TLS = {"tls": {"client": {"enabled": True, "existingSecret": "certificate"}}}
MANAGED_TLS = {"tls": {"client": {"enabled": True, "certManager": {"enabled": True, "issuerRef": {"name": "issuer"}}}}}
MUTUAL_TLS = {
    "tls": {"client": {"enabled": True, "existingSecret": "certificate", "clientCertAuth": True, "jobsSecret": "jobs"}},
}
ONE_PORT = {"metrics": {"ownPort": {"enabled": False}}}
PASSWORD = 'all of " and \\ and ü'
AUTH = {"auth": {"enabled": True, "rootPassword": PASSWORD}}
OPEN = {"auth": {"allowAnonymous": True}}
BACKUP = {"backup": {"enabled": True}}
S3 = {"backup": {"enabled": True, "s3": {"bucket": "backups", "existingSecret": "s3"}}}
ROUTES = {
    "ingress": {"enabled": True, "host": "kv.example", "tlsSecret": "public"},
    "httpRoute": {"enabled": True, "parentRefs": [{"name": "gateway"}]},
}
MONITORING = {
    "metrics": {
        "serviceMonitor": {"enabled": True, "labels": {"release": "prometheus"}},
        "prometheusRule": {"enabled": True, "runbookUrl": "https://wiki.example/revgate"},
        "dashboards": {"enabled": True},
    }
}


def cluster(replicas):
    return {"replicaCount": replicas}


def merged(*all_values):
    """Merges values like several `--values` files."""
    result = {}
    for values in all_values:
        for key, value in values.items():
            both = isinstance(value, dict) and isinstance(result.get(key), dict)
            result[key] = merged(result[key], value) if both else value
    return result


def decided(values):
    """Allows anonymous clients, unless the values require credentials or set auth.allowAnonymous."""
    is_closed = values.get("auth", {}).get("enabled") or values.get("tls", {}).get("client", {}).get("clientCertAuth")
    return values if is_closed else merged(OPEN, values)


class HelmError(Exception):
    """Helm failed. The argument is its output."""


def helm(*arguments, stdin=""):
    """Runs Helm. Returns its standard output."""
    # Garbage collection takes a third of the CPU time of this short process.
    variables = os.environ | {"GOGC": "400"}
    done = subprocess.run(["helm", *arguments], env=variables, input=stdin, capture_output=True, text=True, timeout=WAIT_SECONDS_MAX)
    if done.returncode != 0:
        raise HelmError(done.stdout + done.stderr)
    return done.stdout


# Many tests render the same values.
cached_helm = functools.cache(helm)


def objects(*values, chart=CHART, kubernetes=None, run=cached_helm):
    """Renders the chart. Returns all Kubernetes objects."""
    arguments = ["template", RELEASE, chart, "--namespace", NAMESPACE, "--values", "-"]
    if kubernetes:
        arguments += ["--kube-version", kubernetes]
    text = run(*arguments, stdin=json.dumps(decided(merged(*values))))
    return [document for document in yaml.load_all(text, yaml.CSafeLoader) if document]


def notes(*values):
    """Renders NOTES.txt. `helm template` omits the notes, so a copy of the chart puts them into an object."""
    with tempfile.TemporaryDirectory() as work:
        chart = shutil.copytree(CHART, pathlib.Path(work) / "chart")
        text = '{{ include (print .Template.BasePath "/NOTES.txt") . | toJson }}'
        (chart / "templates" / "notes.yaml").write_text("kind: Notes\nmetadata:\n  name: notes\ntext: " + text)
        return find(objects(*values, chart=chart), "Notes", "notes")["text"]


def chart_without_lookup(work):
    """Returns a copy of the chart that renders a restore without an API server."""
    chart = shutil.copytree(CHART, work / "chart")
    template = chart / "templates" / "restore.yaml"
    lookup = '(lookup "v1" "ServiceAccount" .Release.Namespace "default")'
    template.write_text(template.read_text().replace(lookup, "1"))
    return chart


def find(all_objects, kind, name=FULLNAME):
    """Returns the object with this kind and name."""
    (found,) = [each for each in all_objects if each["kind"] == kind and each["metadata"]["name"] == name]
    return found


def config_file(all_objects):
    return find(all_objects, "StatefulSet")["spec"]["template"]["metadata"]["annotations"]["revgate/config"]


def settings(all_objects):
    """Returns the settings in the configuration file of the member."""
    return yaml.safe_load(config_file(all_objects))


def error_of(*values, chart=CHART, kubernetes=None):
    """Returns the error of Helm for invalid values, or None."""
    try:
        objects(*values, chart=chart, kubernetes=kubernetes)
    except HelmError as error:
        return str(error)
    return None


def pods(all_objects):
    """Returns the name and the specification of each pod."""
    for each in all_objects:
        spec = each.get("spec", {})
        if each["kind"] == "Pod":
            yield each["metadata"]["name"], spec
        elif each["kind"] == "CronJob":
            yield each["metadata"]["name"], spec["jobTemplate"]["spec"]["template"]["spec"]
        elif each["kind"] in ("StatefulSet", "Job"):
            yield each["metadata"]["name"], spec["template"]["spec"]


def containers(pod):
    return pod.get("initContainers", []) + pod["containers"]


def environment(container, pod_name, entries=None):
    """Returns the environment of a container. `entries` contains the values of secrets and ConfigMaps by key."""
    result = dict(entries) if "envFrom" in container else {}
    for variable in container.get("env", []):
        source = variable.get("valueFrom")
        if source is None:
            result[variable["name"]] = variable.get("value") or ""
        elif "fieldRef" in source:
            result[variable["name"]] = pod_name
        else:
            (reference,) = source.values()
            if reference["key"] in entries or not reference.get("optional"):
                result[variable["name"]] = entries[reference["key"]]
    return result


def expanded(argument, variables):
    """Replaces $(NAME) and $$ like the kubelet."""
    return re.sub(r"\$\$|\$\((\w+)\)", lambda match: variables[match[1]] if match[1] else "$", argument)


class Pod(Process):
    """Runs the container of a member as a process, with the same arguments and environment, but free ports and other paths."""

    def __init__(self, work, all_objects, secrets=None):
        (_, spec) = next((name, spec) for name, spec in pods(all_objects) if name == FULLNAME)
        (self.container,) = spec["containers"]
        self.ports = {port["name"]: free_port() for port in self.container["ports"]}
        name = f"{FULLNAME}-0"
        (work / "etc" / "config").mkdir(parents=True, exist_ok=True)
        (work / "etc" / "config" / "revgate.yaml").write_text(self.here(config_file(all_objects), work))
        (work / "etc" / "root").mkdir(exist_ok=True)
        (work / "etc" / "root" / "password").write_text(PASSWORD + "\n")
        (work / "etc" / "peer").mkdir(exist_ok=True)
        for file, text in find(all_objects, "Secret", f"{FULLNAME}-peer")["data"].items():
            (work / "etc" / "peer" / file).write_bytes(base64.b64decode(text))
        entries = find(all_objects, "ConfigMap", f"{FULLNAME}-members")["data"] | (secrets or {})
        variables = environment(self.container, name, entries)
        arguments = [self.here(expanded(argument, variables), work) for argument in self.container["args"]]
        variables = {variable: self.here(value, work) for variable, value in variables.items()}
        super().__init__([REVGATE, *arguments], work / "revgate.log", variables, "/")
        # `wait_until_ready` must not read the lines of an earlier pod.
        self.log.write_text("")
        self.start()

    def here(self, argument, work):
        for port in self.container["ports"]:
            argument = argument.replace(f"0.0.0.0:{port['containerPort']}", f"127.0.0.1:{self.ports[port['name']]}")
        argument = argument.replace("/data", f"{work}/data").replace("/etc/revgate", f"{work}/etc")
        return argument.replace("file:///backup", f"file://{work}/backup")

    def probe(self, name):
        """Runs a probe of the container like the kubelet, which does not verify certificates."""
        action = self.container[name]
        if "tcpSocket" in action:
            with socket.create_connection(("127.0.0.1", self.ports[action["tcpSocket"]["port"]]), timeout=WAIT_SECONDS_MAX):
                return True
        get = action["httpGet"]
        url = f"{get.get('scheme', 'HTTP').lower()}://127.0.0.1:{self.ports[get['port']]}{get['path']}"
        trusting = ssl.create_default_context()
        trusting.check_hostname = False
        trusting.verify_mode = ssl.CERT_NONE
        with urllib.request.urlopen(url, timeout=WAIT_SECONDS_MAX, context=trusting) as response:
            return 200 <= response.status < 400

    def wait_until_ready(self):
        def is_ready():
            # A TCP probe succeeds before the server is ready, so also check the log.
            return f":{self.ports['client']}" in self.log_text() and self.probe("startupProbe") and self.probe("readinessProbe")

        self.wait_ready(is_ready, WAIT_SECONDS_MAX)

    def stop(self):
        return super().stop(seconds=WAIT_SECONDS_MAX)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.stop()


def run_script(container, pod, work, secrets=None):
    """Runs the script of a job against the pod."""
    variables = environment(container, "job", secrets)
    if "ENDPOINT" in variables:
        scheme = variables["ENDPOINT"].split(":")[0]
        variables["ENDPOINT"] = f"{scheme}://127.0.0.1:{pod.ports['client']}"
        variables["TLS_FLAGS"] = variables["TLS_FLAGS"].replace("/etc/revgate", f"{work}/etc")
    _, _, script = [*container["command"], *container["args"]]
    variables["PATH"] = os.environ["PATH"]
    return subprocess.run(["/bin/sh", "-c", script], env=variables, capture_output=True, text=True, timeout=WAIT_SECONDS_MAX)


def make_certificates(work, names="IP:127.0.0.1"):
    """Creates a CA and a certificate, in the directories where the chart mounts secrets."""
    made = work / "etc" / "tls"
    made.mkdir(parents=True)
    authority = ["-x509", "-keyout", made / "ca.key", "-out", made / "ca.crt", "-subj", "/CN=authority"]
    subject = ["-subj", "/CN=kv", "-addext", f"subjectAltName={names}", "-CA", made / "ca.crt", "-CAkey", made / "ca.key"]
    leaf = ["-x509", "-keyout", made / "tls.key", "-out", made / "tls.crt", *subject, "-addext", "basicConstraints=critical,CA:FALSE"]
    for request in (authority, leaf):
        key = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes", "-days", "2"]
        subprocess.run(["openssl", "req", *key, *request], check=True, capture_output=True)
    shutil.copytree(made, work / "etc" / "ca")
    shutil.copytree(made, work / "etc" / "jobs-tls")


def check_with_promtool(rules, work):
    path = work / "rules.yaml"
    path.write_text(json.dumps({"groups": rules}))
    done = subprocess.run(["promtool", "check", "rules", path], capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
