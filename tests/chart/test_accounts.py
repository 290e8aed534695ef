"""Tests the value `auth.serviceAccounts`. tests/node/test_accounts.py runs it."""


import kubernetes_validate
from kit.client import unb64
from support import FULLNAME, error_of, find, objects


def accounts(**values):
    return {"auth": {"enabled": True, "serviceAccounts": {"enabled": True, **values}}}


def test_two_values_set_the_issuer_and_a_password():
    rendered = objects(accounts(), {"networkPolicy": {"enabled": True}})
    members = find(rendered, "StatefulSet")
    assert "--oidc-audience=revgate" in members["spec"]["template"]["spec"]["containers"][0]["args"]
    assert len(unb64(find(rendered, "Secret", f"{FULLNAME}-auth")["data"]["root-password"])) == 32
    assert {"port": 6443} in find(rendered, "NetworkPolicy")["spec"]["egress"][-1]["ports"]
    for found in (members, find(rendered, "Job", f"{FULLNAME}-roles")):
        kubernetes_validate.validate(found, "1.30", strict=True)


def test_only_the_api_server_gets_the_token_of_a_member():
    url = "https://oidc.example/id/1"
    for issuer, has_token in [(url, False), (f"kubernetes,{url}", True)]:
        rendered = objects(accounts(issuer=issuer, roles={"shop": {"read": ["shop/"]}}))
        pod = find(rendered, "StatefulSet")["spec"]["template"]["spec"]
        flags = pod["containers"][0]["args"]
        assert f"--oidc-issuer={issuer}" in flags
        assert any(flag.startswith(("--oidc-ca-file", "--oidc-token-file")) for flag in flags) == has_token
        assert any(volume["name"] == "issuer" for volume in pod["volumes"]) == has_token
        assert "shop/" in str(find(rendered, "Job", f"{FULLNAME}-roles"))


def test_the_password_of_root_is_replaced_only_on_request():
    for is_asked in (False, True):
        rendered = objects(accounts(), {"auth": {"resetRootPassword": is_asked}})
        assert ("insist root-password" in str(find(rendered, "Job", f"{FULLNAME}-roles"))) == is_asked
    secret = find(rendered, "Secret", f"{FULLNAME}-auth")
    assert secret["metadata"]["annotations"]["helm.sh/resource-policy"] == "keep"


def test_mistakes_are_refused():
    for values, text in [
        ({"auth": {"enabled": False}}, "needs auth.enabled"),
        (accounts(enabled=False, roles={"shop": {"read": ["a"]}}), "is not enabled"),
        (accounts(roles={"root": {"read": ["a"]}}), "may do everything"),
        (accounts(roles={"shop": {"accounts": ["web"]}}), "pattern"),
        (accounts(roles={"shop": {"readwrite": ["a"]}}), "readwrite"),
        (accounts(audience="https://kubernetes.default.svc"), "that of the API server"),
        (accounts(issuer="https://a.example", audience="https://a.example"), "that of the API server"),
        (accounts(issuer="oidc.example"), "pattern"),
        (accounts(enabled=False, issuer="https://a.example"), "is not enabled"),
        ({"config": {"settings": {"oidc-issuer": "https://a.example"}}}, "sets the issuer"),
    ]:
        assert text in error_of(accounts(), values)
