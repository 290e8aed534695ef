"""Tests the objects that the chart renders, for combinations of members, TLS, authentication and monitoring."""

import functools
import itertools
import json
import re
import shutil

import kubernetes_validate
import pytest
import yaml

from support import (
    AUTH, BACKUP, CHART, FULLNAME, GUIDES, MANAGED_TLS, MONITORING, MUTUAL_TLS, NAMESPACE, ROOT, ROUTES, S3, SECRET_TLS, cluster,
    config_file, containers, find, merged, objects, pods, check_with_promtool, error_of, settings, helm, notes,
)

# The oldest and the newest supported version.
KUBERNETES = ("1.27", "1.37")
# Kinds of operators, which have no schema here.
FOREIGN = {"ServiceMonitor", "PrometheusRule", "Certificate", "HTTPRoute"}
TLS = {"plain": {}, "secret": SECRET_TLS, "managed": MANAGED_TLS, "mutual": MUTUAL_TLS}
MATRIX = [*itertools.product([3], TLS, (False, True), (False, True)), (1, "plain", True, True), (5, "plain", True, True)]


def render(replicas, tls, auth, monitoring, kubernetes=None):
    optional = merged(AUTH if auth else {}, merged(MONITORING, BACKUP) if monitoring else {})
    return objects(cluster(replicas), TLS[tls], optional, kubernetes=kubernetes)


@functools.cache
def validate(text, version):
    """Validates an object once. Validation is slow, and most objects are equal in many combinations."""
    kubernetes_validate.validate(json.loads(text), version, strict=True)


def test_lint_reports_nothing():
    report = helm("lint", CHART, "--strict", "--set", "auth.enabled=true", "--kube-version", "v1.37.0")
    # The chart has no icon.
    messages = [line for line in report.splitlines() if line.startswith("[") and "icon is recommended" not in line]
    assert messages == [] and "1 chart(s) linted, 0 chart(s) failed" in report


@pytest.mark.parametrize("replicas, tls, auth, monitoring", MATRIX)
def test_objects_match_the_schemas(replicas, tls, auth, monitoring):
    for version in KUBERNETES:
        rendered = render(replicas, tls, auth, monitoring, version)
        for each in rendered:
            if each["kind"] not in FOREIGN:
                validate(json.dumps(each), version)
    names = [(each["kind"], each["metadata"].get("namespace"), each["metadata"]["name"]) for each in rendered]
    assert len(set(names)) == len(names)
    assert all(len(name) <= 63 for _, _, name in names)
    stateful = find(rendered, "StatefulSet")
    assert stateful["spec"]["replicas"] == replicas
    wanted = {"CronJob": monitoring, "ServiceMonitor": monitoring, "PrometheusRule": monitoring,
              "Certificate": tls == "managed"}
    kinds = {each["kind"] for each in rendered}
    assert {kind: kind in kinds for kind in wanted} == wanted
    assert {kind for kind, _, name in names if name == f"{FULLNAME}-auth"} == ({"Secret", "Job"} if auth else set())


@pytest.mark.parametrize("replicas, tls, auth, monitoring", [(1, "mutual", True, True), (3, "managed", True, True)])
def test_pods_are_unprivileged(replicas, tls, auth, monitoring):
    for name, pod in pods(render(replicas, tls, auth, monitoring)):
        assert pod["securityContext"]["runAsNonRoot"] is True and pod["securityContext"]["runAsUser"] != 0, name
        assert pod["securityContext"]["seccompProfile"] == {"type": "RuntimeDefault"}, name
        assert pod["automountServiceAccountToken"] is False and pod["enableServiceLinks"] is False, name
        volumes = {volume["name"] for volume in pod.get("volumes", [])} | ({"data"} if name == FULLNAME else set())
        for container in containers(pod):
            context = container["securityContext"]
            assert context["readOnlyRootFilesystem"] is True and context["allowPrivilegeEscalation"] is False, name
            assert context["capabilities"] == {"drop": ["ALL"]}, name
            mounts = [mount["name"] for mount in container.get("volumeMounts", [])]
            assert set(mounts) <= volumes and len(set(mounts)) == len(mounts), name


@pytest.mark.parametrize("replicas", (1, 3, 5))
def test_members_know_each_other(replicas):
    rendered = objects(cluster(replicas))
    spec = find(rendered, "StatefulSet")["spec"]
    (container,) = spec["template"]["spec"]["containers"]
    domain = f"{spec['serviceName']}.{NAMESPACE}.svc.cluster.local"
    members = [f"{FULLNAME}-{number}=https://{FULLNAME}-{number}.{domain}:2380" for number in range(replicas)]
    assert find(rendered, "ConfigMap", f"{FULLNAME}-members")["data"]["initial-cluster"] == ",".join(members)
    assert spec["template"] == find(objects(), "StatefulSet")["spec"]["template"], "scaling must not restart pods"
    assert f"--initial-advertise-peer-urls=https://$(REVGATE_NAME).{domain}:2380" in container["args"]
    assert list(container["lifecycle"]["preStop"]) == ["sleep"], "stopping a pod must not remove its member"
    assert spec["podManagementPolicy"] == "Parallel"
    assert spec["persistentVolumeClaimRetentionPolicy"] == {"whenDeleted": "Retain", "whenScaled": "Retain"}
    headless = find(rendered, "Service", spec["serviceName"])["spec"]
    assert headless["clusterIP"] == "None" and headless["publishNotReadyAddresses"] is True
    assert find(rendered, "PodDisruptionBudget")["spec"]["maxUnavailable"] == 1


def test_selectors_match_only_members():
    rendered = render(1, "plain", True, True)
    labels = find(rendered, "StatefulSet")["spec"]["template"]["metadata"]["labels"]
    selectors = [find(rendered, "Service")["spec"]["selector"], find(rendered, "StatefulSet")["spec"]["selector"]["matchLabels"],
                 find(rendered, "PodDisruptionBudget")["spec"]["selector"]["matchLabels"],
                 find(rendered, "NetworkPolicy")["spec"]["podSelector"]["matchLabels"]]
    job = find(rendered, "Job", f"{FULLNAME}-auth")["spec"]["template"]["metadata"]["labels"]
    for selector in selectors:
        assert "helm.sh/chart" not in selector
        assert selector.items() <= labels.items() and not selector.items() <= job.items()
    monitor = find(rendered, "ServiceMonitor")["spec"]["selector"]["matchLabels"]
    services = [each["metadata"]["name"] for each in rendered if each["kind"] == "Service" and monitor.items() <= each["metadata"]["labels"].items()]
    assert services == [f"{FULLNAME}-headless"]


def test_only_a_single_member_can_start_in_order():
    ordered = {"podManagementPolicy": "OrderedReady"}
    assert find(objects(ordered, cluster(1)), "StatefulSet")["spec"]["podManagementPolicy"] == "OrderedReady"
    assert "OrderedReady needs replicaCount 1" in error_of(ordered, cluster(3))


def test_the_grace_period_exceeds_the_drain_timeout():
    rendered = objects()
    pod = find(rendered, "StatefulSet")["spec"]["template"]["spec"]
    assert pod["terminationGracePeriodSeconds"] > 10 and settings(rendered)["drain-timeout"] == "10s"


def test_renders_large_numbers_without_exponent():
    values = {"config": {"quotaBackendBytes": 8589934592, "settings": {"reclaim-free-bytes": 1073741824}}}
    text = config_file(objects(values))
    assert {"quota-backend-bytes: 8589934592", "reclaim-free-bytes: 1073741824"} <= set(text.splitlines())


def test_configures_the_console():
    for values, mode in ({}, "on"), ({"readOnly": True}, "readonly"), ({"enabled": False, "readOnly": True}, "off"):
        found = settings(objects({"console": {"title": "eu: production", **values}}))
        assert (found["console"], found["console-title"]) == (mode, "eu: production")


def test_changed_settings_restart_the_pod():
    values = {"config": {"settings": {"cors": "*", "client-ping-interval": "10s", "enable-grpc-gateway": True, "log-outputs": ["stderr", "stdout"]}}}
    rendered, plain = objects(values), objects()
    assert settings(rendered) == {**settings(plain), **values["config"]["settings"]}
    sums = [find(each, "StatefulSet")["spec"]["template"]["metadata"]["annotations"]["revgate/config"] for each in (rendered, plain, objects(run=helm))]
    assert sums[0] != sums[1] == sums[2]
    pod = find(rendered, "StatefulSet")["spec"]["template"]["spec"]
    assert ["downwardAPI" in volume for volume in pod["volumes"] if volume["name"] == "config"] == [True]
    assert "--config-file=/etc/revgate/config/revgate.yaml" in pod["containers"][0]["args"]


def test_the_network_policy_allows_the_jobs():
    rendered = objects(AUTH, BACKUP, {"networkPolicy": {"allowExternal": False}})
    allowed = find(rendered, "NetworkPolicy")["spec"]["ingress"][0]["from"][0]["podSelector"]["matchLabels"]
    backup = find(rendered, "CronJob", f"{FULLNAME}-backup")["spec"]["jobTemplate"]["spec"]["template"]["metadata"]["labels"]
    auth = find(rendered, "Job", f"{FULLNAME}-auth")["spec"]["template"]["metadata"]["labels"]
    test = find(rendered, "Pod", f"{FULLNAME}-test")["metadata"]["labels"]
    assert all(allowed.items() <= labels.items() for labels in (backup, auth, test))


@pytest.mark.parametrize("tls, own_port, port, scheme", [
    ("plain", True, "metrics", None), ("secret", True, "metrics", None), ("mutual", True, "metrics", None),
    ("plain", False, "client", None), ("secret", False, "client", "https"),
])
def test_prometheus_can_scrape_the_members(tls, own_port, port, scheme):
    rendered = objects(TLS[tls], MONITORING, {"metrics": {"ownPort": {"enabled": own_port}}})
    monitor = find(rendered, "ServiceMonitor")
    (endpoint,) = monitor["spec"]["endpoints"]
    assert (endpoint["port"], endpoint.get("scheme")) == (port, scheme)
    assert monitor["metadata"]["labels"]["release"] == "prometheus"
    ports = {each["name"] for each in find(rendered, "Service", f"{FULLNAME}-headless")["spec"]["ports"]}
    allowed = {each["port"] for rule in find(rendered, "NetworkPolicy")["spec"]["ingress"] for each in rule["ports"]}
    assert port in ports and port in allowed
    (container,) = find(rendered, "StatefulSet")["spec"]["template"]["spec"]["containers"]
    asked = {container[probe]["httpGet"]["port"] for probe in ("startupProbe", "livenessProbe", "readinessProbe")}
    assert asked == {port} and port in {each["name"] for each in container["ports"]}
    if scheme:
        assert endpoint["tlsConfig"]["ca"]["secret"] == {"name": "certificate", "key": "ca.crt"}


@pytest.mark.skipif(not shutil.which("promtool"), reason="promtool is not available here")
def test_rules_select_only_this_release(tmp_path):
    disabled = {"metrics": {"prometheusRule": {"disabled": ["RevgateLeaderChangesOften"]}}}
    groups = find(objects(MONITORING, disabled), "PrometheusRule")["spec"]["groups"]
    check_with_promtool(groups, tmp_path)
    rules = [rule for group in groups for rule in group["rules"]]
    written = (ROOT / "grafana" / "alerts.rules.yaml").read_text() + (ROOT / "grafana" / "recording.rules.yaml").read_text()
    assert len(rules) == len(re.findall(r"- (?:alert|record):", written)) - 1
    assert "RevgateLeaderChangesOften" not in {rule.get("alert") for rule in rules}
    for rule in rules:
        selectors = re.findall(r"\{([^}]*)\}", rule["expr"])
        job = "verify" if rule.get("alert") == "RevgateBackupUnverified" else "backup"
        owner = f'cronjob="{FULLNAME}-{job}"' if "kube_cronjob" in rule["expr"] else f'job="{FULLNAME}"'
        assert selectors and all(f'{owner}, namespace="{NAMESPACE}"' in selector for selector in selectors), rule
        if "alert" in rule:
            assert rule["annotations"]["runbook_url"] == f"https://wiki.example/revgate#{rule['alert'].lower()}"
            assert "$labels" in rule["annotations"]["description"]


@pytest.mark.parametrize("url", ["grafana/runbook.md", "/wiki/revgate"])
def test_alerts_link_to_a_relative_runbook_url(url):
    rendered = objects({"metrics": {"prometheusRule": {"enabled": True, "runbookUrl": url}}})
    groups = find(rendered, "PrometheusRule")["spec"]["groups"]
    alerts = [rule for group in groups for rule in group["rules"] if "alert" in rule]
    assert alerts
    for rule in alerts:
        assert rule["annotations"]["runbook_url"] == f"{url}#{rule['alert'].lower()}"


def test_alerts_contain_the_runbook_if_it_has_no_url():
    rendered = objects({"metrics": {"prometheusRule": {"enabled": True}}, "backup": {"alertAfterHours": 2}})
    alerts = {rule["alert"]: rule for rule in find(rendered, "PrometheusRule")["spec"]["groups"][1]["rules"]}
    for annotations in (rule["annotations"] for rule in alerts.values()):
        assert "runbook_url" not in annotations and annotations["runbook"].startswith("**Meaning.**")
        assert "{{" not in annotations["runbook"], "Prometheus evaluates annotations as templates"
    assert "> 2 * 3600" in alerts["RevgateBackupOld"]["expr"]


def test_optional_objects_match_the_schemas():
    for each in objects(S3, ROUTES, {"ipFamilies": ["IPv4", "IPv6"], "separateNodes": "required"}, kubernetes=KUBERNETES[0]):
        if each["kind"] not in FOREIGN:
            kubernetes_validate.validate(each, KUBERNETES[0], strict=True)


def test_routes_allow_long_streams():
    rendered = objects(ROUTES)
    assert find(rendered, "Ingress")["metadata"]["annotations"]["nginx.ingress.kubernetes.io/proxy-read-timeout"] == "86400"
    assert find(rendered, "HTTPRoute")["spec"]["rules"][0]["timeouts"] == {"request": "0s"}


def test_the_ingress_neither_repeats_a_write_nor_rewrites_a_path():
    annotations = find(objects(ROUTES), "Ingress")["metadata"]["annotations"]
    assert annotations["nginx.ingress.kubernetes.io/proxy-next-upstream"] == "off"
    assert "nginx.ingress.kubernetes.io/rewrite-target" not in annotations


def test_members_mount_the_peer_certificate_of_the_chosen_source():
    managed = objects({"tls": {"peer": {"certManager": {"enabled": True, "issuerRef": {"name": "issuer"}}}}})
    existing = objects({"tls": {"peer": {"existingSecret": "mine"}}})
    certificate = find(managed, "Certificate", f"{FULLNAME}-peer")["spec"]
    assert {"server auth", "client auth"} <= set(certificate["usages"])
    assert certificate["dnsNames"] == [f"*.{FULLNAME}-headless.{NAMESPACE}.svc.cluster.local"]
    for rendered, secret in ((managed, certificate["secretName"]), (existing, "mine")):
        assert dict(pods(rendered))[FULLNAME]["volumes"][0]["secret"]["secretName"] == secret
        assert "Secret" not in {each["kind"] for each in rendered}


def test_a_package_contains_all_files(tmp_path):
    helm("package", CHART, "--destination", tmp_path)
    (package,) = tmp_path.iterdir()
    packaged, original = objects(MONITORING, chart=package), objects(MONITORING)
    for kind, name in ("PrometheusRule", FULLNAME), ("ConfigMap", f"{FULLNAME}-dashboard"):
        assert find(packaged, kind, name) == find(original, kind, name)


def test_the_documented_helm_commands_are_valid():
    text = "".join(guide.read_text() for guide in GUIDES)
    commands = re.findall(r"^helm (?:install|upgrade) .*", text.replace("\\\n", ""), re.MULTILINE)
    assert len(commands) > 5
    for command in commands:
        values = {}
        for path, value in re.findall(r"--set(?:-json)? '?([^\s=]+)=([^\s']+)", re.sub(r",(?=[\w.]+=)", " --set ", command)):
            value = yaml.safe_load(value)
            for name in reversed(path.split(".")):
                value = {name: value}
            values = merged(values, value)
        if command.startswith("helm install") and "--values" not in command:
            values = merged({"auth": {"allowAnonymous": False}}, values)
        # A restore needs an API server, and a schedule the values of an earlier command. tests/node runs these.
        assert "restore" in values or "verifySchedule" in command or error_of(values) is None, command


@pytest.mark.parametrize("values, words", [
    ({}, "helm -n prod test kv"),
    ({"persistence": {"enabled": False}}, "WARNING: persistence is off"),
    ({"service": {"type": "LoadBalancer"}}, "WARNING: the service can be reached from outside"),
    (AUTH, "WARNING: there is no TLS"),
    (SECRET_TLS, "curl --cacert ca.crt --connect-to ::localhost:2379 https://kv-revgate.prod.svc.cluster.local/kv/"),
])
def test_the_notes_contain_commands_and_warnings(values, words):
    assert words in notes(values)
