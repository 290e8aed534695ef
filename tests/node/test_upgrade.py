"""Upgrades an open and a closed release of the last chart and image under writes, and rolls back."""

import os

import pytest
import release as kv
from load import under_load
from release import QUICK, request, shell

CLOSED = "--set auth.enabled=true,auth.existingSecret=own"
REFUSAL = "set auth.allowAnonymous=true. If the installed release serves clients without credentials"


def check_steps(upgrades, anonymous_status):
    """Runs each upgrade and its rollback. Writes, members and the access of anonymous clients must stay."""
    ids, [released] = kv.member_ids(), kv.versions()
    assert released != kv.TAG
    with under_load() as load:
        for flags in upgrades:
            upgrade = f"helm upgrade kv charts/revgate {flags}"
            for command, version in ((upgrade, kv.TAG), ("helm rollback kv", released)):
                with load.step(f"{command} to {version}"):
                    shell(command)
                assert (kv.versions(), kv.member_ids()) == ({version}, ids)
                for number in range(3):
                    assert request("GET", "/kv/first", to=kv.host(number))[0] == anonymous_status
    print(f"{len(load.acknowledged)} writes; longest pauses in seconds: {load.pauses}")


@pytest.fixture
def old_chart():
    return kv.released_chart(os.environ["LAST_RELEASE"])


def test_an_open_release_is_refused_until_it_has_one_more_value(old_chart):
    kv.install(chart=old_chart)
    before, upgrades = kv.uids(), ("--reuse-values", QUICK)
    for flags in (*upgrades, "--reset-then-reuse-values", ""):
        assert REFUSAL in shell(f"helm upgrade kv charts/revgate {flags}", succeeds=False)
    assert kv.uids() == before and kv.get("statefulset kv-revgate")["metadata"]["generation"] == 1
    check_steps([f"{flags} {kv.OPEN}" for flags in upgrades], 200)


def test_a_closed_release_needs_no_new_value(old_chart):
    shell("kubectl create secret generic own --from-literal=root-password=our-own")
    kv.install(CLOSED, chart=old_chart)
    kv.act_as_root("our-own")
    assert "has authentication" in shell(f"helm upgrade kv charts/revgate {QUICK}", succeeds=False)
    check_steps(["--reuse-values", f"{QUICK} {CLOSED}"], 401)
    assert "kv-revgate-auth" not in shell("kubectl get secrets")
