"""Follows docs/authentication.md. The kubelet grants no token for less than 10 minutes, so this takes 12."""

import json
import textwrap
import time
from pathlib import Path

from block import block
from release import QUICK, ROOT, SERVICE, TAG, generated_password, get, install, request, run, shell, until, upgrade

PAGE = ROOT / "docs/authentication.md"
TOKEN = "/var/run/secrets/revgate/token"
IN_POD = "kubectl --namespace shop exec web --container web --"
LOGS = "kubectl --namespace shop logs web --container mirror"


def status(path, options="", token=TOKEN):
    curl = f'curl -s -o /dev/null -w %{{http_code}} -H "Authorization: Bearer $(cat {token})"'
    return int(shell(f"{IN_POD} sh -c '{curl} {options} {SERVICE}:2379/kv/{path}'"))


def start_pod():
    head = "apiVersion: v1\nkind: Pod\nmetadata: {name: web}\nspec:\n"
    Path("pod.yaml").write_text(head + textwrap.indent(block(PAGE, "The pod", "yaml"), "  "))
    pod = json.loads(shell("kubectl label --local --filename pod.yaml app=web --output json"))
    spec = pod["spec"]
    [web] = spec["containers"]
    watch = [*block(PAGE, "The pod", "sh").splitlines()[1].split()[1:], "--json", "--since=1"]
    spec["containers"] = [
        {**web, "image": "curlimages/curl:8.11.1", "command": ["sleep", "3600"]},
        {**web, "name": "mirror", "image": f"revgate:{TAG}", "args": watch},
    ]
    spec |= {"restartPolicy": "Never", "terminationGracePeriodSeconds": 1}
    Path("pod.json").write_text(json.dumps(pod))
    shell("""
        kubectl create namespace shop
        kubectl --namespace shop create serviceaccount web
        kubectl --namespace shop create --filename pod.json
        kubectl --namespace shop wait pod/web --for=condition=Ready --timeout=120s
    """)


def test_a_pod_mirrors_its_folder_across_a_renewal_of_its_token():
    Path("accounts.yaml").write_text(block(PAGE, "Service accounts", "yaml"))
    install("--values accounts.yaml --set config.settings.election-timeout=3000")
    password = generated_password()
    root = f"revgate --endpoint {SERVICE}:2379 --user root:{password}"
    start_pod()
    first_token = shell(f"{IN_POD} cat {TOKEN}")
    assert [status("shop/"), status("settings/"), status("settings/a", "-X PUT"), status("bank/")] == [
        200,
        200,
        403,
        403,
    ]
    assert status("shop/", token="/var/run/secrets/kubernetes.io/serviceaccount/token") == 401
    assert get("secrets --namespace shop")["items"] == []

    roles = "--set auth.serviceAccounts.roles"
    upgrade(f"{roles}.shop.read={{news/}} {roles}.bank.read={{bank/}} {roles}.bank.accounts={{shop/web}}")
    assert [status("settings/"), status("news/"), status("bank/")] == [403, 200, 200]
    shell(f"helm rollback kv; {root} role add own")
    assert [status("settings/"), status("news/"), status("bank/")] == [200, 403, 403]
    upgrade(f"{roles}.own.accounts={{shop/web}}", succeeds=False)
    assert "not one of the chart" in shell("kubectl logs job/kv-revgate-roles; helm rollback kv 1")
    assert shell(f"{root} role ls").split() == ["helm:shop", "own", "shop"]

    written, deadline, has_resumed = [], time.monotonic() + 800, False
    while not has_resumed:
        assert time.monotonic() < deadline, "the watch has outlived its token"
        has_resumed = "token has expired" in shell(LOGS)
        written.append(f"shop/{len(written)}")
        assert status(written[-1], "-X PUT -d x") == 201
        time.sleep(3)
    assert shell(f"{IN_POD} cat {TOKEN}") != first_token
    until(lambda: f'"{written[-1]}"' in shell(LOGS), "the mirror has the last key")
    assert [json.loads(line)["key"] for line in shell(LOGS).splitlines() if '"key"' in line] == written

    upgrade(f"{roles}.shop.accounts={{shop/other}}")
    assert status("shop/") == 403
    shell("kubectl delete namespace shop")


def test_no_command_replaces_the_password_of_root_unasked():
    def logs_in(password):
        return request("POST", "/v3/auth/authenticate", json.dumps({"name": "root", "password": password}))[0] == 200

    values = "--set replicaCount=1,auth.enabled=true"
    shell("kubectl create secret generic own --from-literal=root-password=our-own")
    install(f"{values},auth.existingSecret=own")
    forgetful = f"helm upgrade kv charts/revgate {QUICK} {values}"
    assert "auth.existingSecret=own" in shell(forgetful, succeeds=False)
    shell(f"helm uninstall kv --wait; ! helm install kv charts/revgate {QUICK} {values} --timeout 40s")
    until(lambda: logs_in("our-own"), "root still has its password")
    run(f"{forgetful},auth.resetRootPassword=true")
    password = generated_password()
    until(lambda: logs_in(password), "root has the random password")
    shell("helm uninstall kv --wait")
    install(values)
    until(
        lambda: generated_password() == password and logs_in(password), "the password has outlasted the uninstallation"
    )
