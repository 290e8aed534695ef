"""Lets a controller fill the store of an API server with custom resources, in the current directory.

    quota.py etcd|revgate BINARY

The port of the API server is fixed, because the suite has its own network.
"""

import contextlib
import http.client
import json
import math
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import decoding
from cluster import Client, create_credentials
from kit import launcher
from kit.client import fetch_json
from processes import log, start

STORE_BYTES = 32 << 20
RESOURCE_BYTES = 4 << 20
REPORT_BYTES = 32 << 10
CONTROLLER_THREADS = 4
# Each of the other writers makes at least this number of requests in a measurement.
REQUESTS_MIN = 200
WAIT_SECONDS_MAX = 300
# Kubernetes 1.34 stores resource.k8s.io as v1beta2, which it serves only on request.
API_SERVER = """kube-apiserver --cert-dir=certificates --bind-address=127.0.0.1 --advertise-address=192.0.2.1
    --service-cluster-ip-range=10.0.0.0/24 --token-auth-file=tokens.csv --authorization-mode=RBAC
    --service-account-issuer=https://kubernetes.default.svc --service-account-key-file=accounts.key
    --service-account-signing-key-file=accounts.key --runtime-config=resource.k8s.io/v1beta2=true"""
CONTROLLERS = "kube-controller-manager --kubeconfig=kubeconfig --secure-port=0 --leader-elect=false --kube-api-qps=200"
PODS = "/api/v1/namespaces/default/pods"
LEASE = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases/node-1"
REPORTS = "/apis/example.com/v1/namespaces/shop/reports"
POLICIES = "/apis/example.com/v1/namespaces/shop/policies"
REPORTS_PREFIX = "/registry/example.com/reports/"
NO_SPACE = "mvcc: database space exceeded"
OVER_QUOTA = f"{NO_SPACE} for '{REPORTS_PREFIX}'"

api = Client()


def run(*command: str) -> str:
    done = subprocess.run(command, capture_output=True, text=True, timeout=WAIT_SECONDS_MAX)
    assert done.returncode == 0, f"{' '.join(command)}\n{done.stdout}{done.stderr}"
    return done.stdout


def kubectl(*arguments: str) -> str:
    return run("kubectl", "--kubeconfig=kubeconfig", "--cache-dir=kubectl", *arguments)


def refusal(request: Callable[[], object]) -> str:
    """Returns the error of a request, or an empty text if it succeeds."""
    try:
        request()
    except http.client.HTTPException as error:
        return str(error).replace("\\'", "'")
    return ""


def create_report() -> None:
    metadata = {"generateName": "scan-", "finalizers": ["example.com/archive"]}
    spec = {"findings": "x" * REPORT_BYTES}
    report = {"apiVersion": "example.com/v1", "kind": "Report", "metadata": metadata, "spec": spec}
    api.request(f"{REPORTS}?fieldManager=scanner", "POST", report)


def report_names() -> list[str]:
    return [report["metadata"]["name"] for report in api.items(REPORTS)]


def write_pod(number: int) -> None:
    """Creates a pod, or deletes that of the previous call."""
    if number % 2:
        api.request(f"{PODS}/pod-{number - 1}", "DELETE")
    else:
        spec = {"containers": [{"name": "web", "image": "web:1"}]}
        api.request(PODS, "POST", {"metadata": {"name": f"pod-{number}"}, "spec": spec})


def write_lease(number: int) -> None:
    api.request(LEASE, "PATCH", {"spec": {"renewTime": f"2026-01-01T00:00:00.{number % 1_000_000:06}Z"}})


def write_policy(number: int) -> None:
    """Like `write_pod`, for another resource in the API group of the reports."""
    if number % 2:
        api.request(f"{POLICIES}/policy-{number - 1}", "DELETE")
    else:
        policy = {"apiVersion": "example.com/v1", "kind": "Policy", "metadata": {"name": f"policy-{number}"}}
        api.request(POLICIES, "POST", policy)


WRITERS = {"pods": write_pod, "leases": write_lease, "policies": write_policy}


class Load:
    """Threads that make one request after the other, without retries. A thread ends at its first exception."""

    def __init__(self, first_number: int, controller_threads: int) -> None:
        self.first_number, self.is_stopping = first_number, False
        self.seconds: dict[str, list[float]] = {name: [] for name in WRITERS}
        self.failures: dict[str, str] = {}
        # The result of `refusal` for each request of the controller.
        self.reports: list[str] = []
        steps = [(name, self.write) for name in WRITERS] + [("controller", self.report)] * controller_threads
        self.threads = [threading.Thread(target=self.repeat, args=step, daemon=True) for step in steps]
        for thread in self.threads:
            thread.start()

    def repeat(self, name: str, step: Callable[[str], None]) -> None:
        try:
            # The TLS handshake is not part of the latency.
            api.request("/version")
            while not self.is_stopping:
                step(name)
        except Exception as error:
            self.failures[name] = repr(error)

    def write(self, name: str) -> None:
        began = time.monotonic()
        WRITERS[name](self.first_number + len(self.seconds[name]))
        self.seconds[name].append(time.monotonic() - began)

    def report(self, _: str) -> None:
        self.reports.append(refusal(create_report))

    def has_enough_samples(self) -> bool:
        return all(len(seconds) >= REQUESTS_MIN for seconds in self.seconds.values())

    def stop(self) -> None:
        self.is_stopping = True
        for thread in self.threads:
            thread.join()

    def p99_ms(self, name: str) -> float:
        seconds = sorted(self.seconds[name])
        return seconds[math.ceil(len(seconds) * 0.99) - 1] * 1e3 if seconds else math.nan


class Scenario:
    def __init__(self, resources: contextlib.ExitStack, kind: str, binary: str) -> None:
        self.binary, self.failed_steps = binary, []
        command = [binary, *(["serve"] if kind == "revgate" else []), f"--quota-backend-bytes={STORE_BYTES}"]
        self.store = resources.enter_context(contextlib.closing(launcher.Member(command, kind))).start()
        self.store.wait_ready(self.store.is_ready)
        self.server = start("apiserver", f"{API_SERVER} --etcd-servers={self.store.url}")
        resources.callback(self.server.close)
        self.wait(lambda: api.request("/readyz"))
        log(f"the API server is ready on {kind}")

    def wait(self, condition: Callable[[], object]) -> None:
        self.server.wait_ready(condition, WAIT_SECONDS_MAX)
        # The API server closes idle connections after 90 s, which would fail the next request.
        api.connection.close()

    @contextlib.contextmanager
    def step(self, name: str) -> Iterator[None]:
        """Reports a failure, and lets the later steps run."""
        try:
            yield
            log(f"passed: {name}")
        except (AssertionError, OSError, http.client.HTTPException, launcher.Unavailable) as error:
            log(f"FAILED: {name}: {type(error).__name__}: {error}")
            self.failed_steps.append(name)

    def revgate(self, *arguments: str) -> str:
        return run(self.binary, *arguments, f"--endpoint={self.store.url}")

    def alarms(self) -> list[str]:
        reply = fetch_json(f"{self.store.url}/v3/maintenance/alarm", "POST", {}, seconds=WAIT_SECONDS_MAX)
        return [alarm["alarm"] for alarm in reply.get("alarms", [])]

    def create_objects(self) -> None:
        """Creates objects of many kinds. The controllers add more, and stop before the measurements."""

        def has_web_pods(count: int) -> bool:
            return len(api.items("/api/v1/namespaces/shop/pods?labelSelector=app=web")) == count

        with contextlib.closing(start("controllers", CONTROLLERS)):
            kubectl("apply", "--validate=false", f"--filename={Path(__file__).with_name('quota_objects.yaml')}")
            self.wait(lambda: api.request("/api/v1/namespaces/default/serviceaccounts/default") and has_web_pods(3))
            kubectl("scale", "--namespace=shop", "deployment/web", "--replicas=5")
            self.wait(lambda: has_web_pods(5) and api.request(REPORTS) and api.request(POLICIES))
        log("created the objects")

    def load(self, first_number: int, controller_threads: int, is_done: Callable[[Load], object]) -> Load:
        load, began = Load(first_number, controller_threads), time.monotonic()
        try:
            self.wait(lambda: is_done(load))
        finally:
            load.stop()
        if load.reports:
            created, seconds = load.reports.count(""), time.monotonic() - began
            log(f"in {seconds:.0f} s, {created} reports were created, and {len(load.reports) - created} were refused")
        return load

    def flood(self, is_done: Callable[[Load], object]) -> Load:
        """Runs the other writers alone, and then with the controller. Prints their latencies."""
        quiet = self.load(0, 0, lambda load: load.failures or load.has_enough_samples())
        assert not quiet.failures, quiet.failures
        flood = self.load(100_000, CONTROLLER_THREADS, is_done)
        for name in WRITERS:
            before, during = quiet.p99_ms(name), flood.p99_ms(name)
            counts = f"{len(quiet.seconds[name])} and {len(flood.seconds[name])} successful requests"
            log(f"p99 of {name}: {before:.1f} ms quiet, {during:.1f} ms with the controller, "
                f"ratio {during / before:.2f} ({counts})")
        return flood

    def on_etcd(self) -> None:
        self.create_objects()
        flood = self.flood(lambda load: "controller" in load.failures or len(load.failures) == len(WRITERS))
        with self.step("pods, leases and policies are refused"):
            assert all(NO_SPACE in flood.failures.get(name, "") for name in WRITERS), flood.failures
            self.wait(lambda: self.alarms() == ["NOSPACE"])
        with self.step("reports can be read, but not deleted"):
            name = report_names()[0]
            error = refusal(lambda: api.request(f"{REPORTS}/{name}", "DELETE"))
            assert NO_SPACE in error, error or "the report was deleted"

    def on_revgate(self) -> None:
        def has_offered_more_than_fits(load: Load) -> bool:
            return len(load.reports) * REPORT_BYTES > STORE_BYTES and load.has_enough_samples()

        self.create_objects()
        with self.step("the quota is set"):
            self.revgate("quota", "set", "/registry/", "--each-child", f"--bytes={RESOURCE_BYTES >> 20}MiB")
        flood = self.flood(lambda load: load.failures or has_offered_more_than_fits(load))
        with self.step("pods, leases and policies continue"):
            assert not flood.failures, flood.failures
            assert not self.alarms(), self.alarms()
        with self.step("reports are refused at their quota"):
            errors = set(flood.reports) - {""}
            assert errors and all(OVER_QUOTA in error for error in errors), sorted(errors)[:3]
            log(min(errors))
            usage = json.loads(decoding.get(self.store.url, {"prefix": REPORTS_PREFIX}, "usage"))
            assert usage["keys"] == flood.reports.count("") == len(report_names()), usage["keys"]
            assert RESOURCE_BYTES - 2 * REPORT_BYTES < usage["bytes"] <= RESOURCE_BYTES, usage["bytes"]
        with self.step("the snapshot is saved"):
            self.revgate("snapshot", "save", "store.db")
            log(f"snapshot: {Path('store.db').resolve()}")
        with self.step("all objects decode to the JSON of the API server"):
            decoding.compare_all(api, self.store.url)
        with self.step("reports can be deleted in spite of their finalizers"):
            self.delete_reports()

    def delete_reports(self) -> None:
        """Marks all reports first, so that each of these updates makes the full resource grow."""
        api.connection.close()
        names = report_names()
        for name in names:
            api.request(f"{REPORTS}/{name}", "DELETE")
        assert names and report_names() == names, "the finalizers did not keep the reports"
        assert OVER_QUOTA in refusal(create_report), "the resource is not full"
        for name in names:
            api.request(f"{REPORTS}/{name}", "PATCH", {"metadata": {"finalizers": None}})
        assert not report_names(), "reports are left"
        create_report()


def main(kind: str, binary: str) -> None:
    create_credentials()
    with contextlib.ExitStack() as resources:
        scenario = Scenario(resources, kind, binary)
        {"etcd": scenario.on_etcd, "revgate": scenario.on_revgate}[kind]()
    assert not scenario.failed_steps, scenario.failed_steps


if __name__ == "__main__":
    main(*sys.argv[1:])
