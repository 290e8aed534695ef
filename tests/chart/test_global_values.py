"""Tests the global registry and pull secrets, for new releases and for installed ones."""

import pytest
import yaml
from parent import notes_in, of_kind, render
from support import AUTH, BACKUP, CHART, S3, containers, merged, pods

TAG = yaml.safe_load((CHART / "Chart.yaml").read_text())["appVersion"]
SERVER, TOOLS = f"revgate:{TAG}", "curlimages/curl:8.11.1"
MIRROR = {"global": {"imageRegistry": "mirror.example"}}
PLAIN = {SERVER, f"docker.io/{TOOLS}"}
MIRRORED = {f"mirror.example/{SERVER}", f"mirror.example/{TOOLS}"}
ALL_JOBS = merged(
    AUTH,
    {
        "auth": {"serviceAccounts": {"enabled": True}},
        "quotas": [{"prefix": "", "keys": 1}],
        "restore": {"file": "a.db"},
        "continuousBackup": {"url": "file:///backup/kv", "existingClaim": "claim", "verifySchedule": "@daily"},
        "replicaCount": 1,
    },
)


def store(**values):
    return {"store": values}


def images(rendered):
    return {container["image"] for _, pod in pods(rendered) for container in containers(pod)}


def pull_secrets(rendered):
    """Returns the names of the pull secrets, which must be the same in all pods."""
    (names,) = {tuple(secret["name"] for secret in pod.get("imagePullSecrets", [])) for _, pod in pods(rendered)}
    return list(names)


def upgrade(installed, *values):
    return render(*values, installed=of_kind(installed, "Service", "StatefulSet"), flags=["--is-upgrade"])


def of_chart_1_0(*values):
    """Returns the objects of a chart that ignores global values."""
    rendered = render(*values)
    for service in of_kind(rendered, "Service"):
        service["metadata"].pop("annotations", None)
    return rendered


@pytest.mark.parametrize("backup, more", [(BACKUP, set()), (S3, {"mirror.example/rclone/rclone:1.73.3"})])
def test_every_pod_gets_the_registry_and_the_secrets(backup, more):
    values = merged(MIRROR, {"global": {"imagePullSecrets": ["login"]}, "store": merged(ALL_JOBS, backup)})
    # Three installed members make the chart render the job that scales down.
    rendered = render(values, installed=of_kind(render(), "StatefulSet") + ready_pods())
    assert len(dict(pods(rendered))) == 11
    assert images(rendered) == MIRRORED | more and pull_secrets(rendered) == ["login"]


def ready_pods():
    status = {"conditions": [{"type": "Ready", "status": "True"}]}
    return [{"kind": "Pod", "metadata": {"name": f"shop-store-{number}"}, "status": status} for number in range(3)]


def test_additional_containers_get_the_registry_unless_they_name_one():
    own = ["docker.io/library/busybox", "localhost/a", "host:5000/a"]
    listed = [{"name": "extra", "image": image} for image in ["busybox:1.37", "team/a.b@sha256:0", *own]]
    for field in "sidecars", "initContainers":
        found = images(render(MIRROR, store(**{field: listed})))
        assert found == MIRRORED | {"mirror.example/busybox:1.37", "mirror.example/team/a.b@sha256:0", *own}


@pytest.mark.parametrize(
    "values, wanted, secrets",
    [
        ({"image": {"registry": "mirror.example/", "pullSecrets": ["a"]}}, MIRRORED, ["own", "a"]),
        ({"imageRegistry": "", "imagePullSecrets": [{"name": "a"}, "b", "own"]}, PLAIN, ["own", "a", "b"]),
        ({"image": "shop:1", "imageRegistry": {"host": "a"}, "imagePullSecrets": "a"}, PLAIN, ["own", "a"]),
        ({"image": [1], "imageRegistry": True, "imagePullSecrets": {"enabled": False}, "x": [{}]}, PLAIN, ["own"]),
    ],
)
def test_reads_the_usual_spellings_and_refuses_no_other_value(values, wanted, secrets):
    rendered = render({"global": values}, store(image={"pullSecrets": [{"name": "own"}]}))
    assert images(rendered) == wanted and pull_secrets(rendered) == secrets


def test_global_secrets_do_not_displace_those_of_the_service_account():
    account = {"kind": "ServiceAccount", "metadata": {"name": "shop-store"}, "imagePullSecrets": [{"name": "linked"}]}
    assert pull_secrets(render({"global": {"imagePullSecrets": ["a"]}}, installed=[account])) == ["a", "linked"]
    assert pull_secrets(render(installed=[account])) == []


@pytest.mark.parametrize("image", [{"registry": "own.example"}, {"repository": "own.example/revgate"}])
def test_a_release_with_its_own_registry_keeps_all_images_even_without_lookup(image):
    rendered = render(MIRROR, store(image=image))
    assert images(rendered) == {f"own.example/{SERVER}", f"docker.io/{TOOLS}"}
    assert "store.useGlobalRegistry=true" in notes_in(rendered)
    rendered = render(MIRROR, store(image=image, useGlobalRegistry=True))
    assert images(rendered) == {f"own.example/{SERVER}", f"mirror.example/{TOOLS}"}
    assert "useGlobalRegistry" not in notes_in(rendered)


def test_the_values_can_exclude_one_image_or_all():
    found = images(render(MIRROR, store(toolsImage={"registry": "own.example"})))
    assert found == {f"mirror.example/{SERVER}", f"own.example/{TOOLS}"}
    assert images(render(MIRROR, store(useGlobalRegistry=False))) == PLAIN


def test_a_release_of_an_earlier_chart_keeps_its_images_until_the_operator_agrees():
    first = upgrade(of_chart_1_0(), MIRROR)
    assert images(first) == PLAIN and "the installed release keeps its images" in notes_in(first)
    assert images(upgrade(first, MIRROR)) == PLAIN
    assert images(upgrade(of_kind(first, "Service"), MIRROR)) == PLAIN, "also while the volumes are enlarged"
    agreed = upgrade(first, MIRROR, store(useGlobalRegistry=True))
    assert images(agreed) == images(upgrade(agreed, MIRROR)) == MIRRORED


def test_an_installed_release_can_move_to_the_global_registry():
    assert images(upgrade(render(), MIRROR)) == MIRRORED
    assert images(upgrade(of_chart_1_0(store(image={"registry": "own.example"})), MIRROR)) == MIRRORED


def test_an_own_registry_for_the_server_moves_no_other_image():
    found = images(upgrade(render(MIRROR), MIRROR, store(image={"registry": "own.example"})))
    assert found == {f"own.example/{SERVER}", f"mirror.example/{TOOLS}"}
