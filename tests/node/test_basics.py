"""The short form: an installation, an upgrade and a rollback, and kubeadm's static pod."""

from pathlib import Path

from block import block
from load import under_load
from release import (
    GENERATED,
    GOOD,
    NODE_ADDRESS,
    ROOT,
    act_as_root,
    generated_password,
    install,
    member_ids,
    request,
    shell,
    uids,
    until,
    upgrade,
)


def test_three_members_upgrade_and_roll_back_under_writes():
    # A busy machine must not cause an election during `helm test`.
    install(f"{GENERATED} --set config.settings.election-timeout=3000")
    shell("helm test kv")
    act_as_root(password := generated_password())
    ids = member_ids()
    with under_load() as load:
        for name, begin in (("upgrade", lambda: upgrade(GOOD)), ("rollback", lambda: shell("helm rollback kv"))):
            before = uids()
            with load.step(name):
                begin()
            assert not set(before) & set(uids())
            assert (generated_password(), request("GET", "/kv/first")[0]) == (password, 401)
    assert member_ids() == ids


def test_the_image_runs_as_the_static_pod_of_kubeadm(tmp_path):
    image = block(ROOT / "docs/control-plane.md", "The image as", "yaml")
    Path("kubeadm.yaml").write_text(
        f"{image}kubernetesVersion: v1.34.3\ncertificatesDir: {tmp_path}/pki\n---\napiVersion: kubeadm.k8s.io/v1beta4\n"
        f"kind: InitConfiguration\nlocalAPIEndpoint: {{advertiseAddress: {NODE_ADDRESS}}}\n"
    )
    shell("for name in ca server peer; do kubeadm init phase certs etcd-$name --config kubeadm.yaml; done")
    # The node shares /etc with the machine, so kubeadm gets an empty one.
    private = "mount -t tmpfs tmpfs /etc; mount --mkdir --bind ~/manifests /etc/kubernetes/manifests"
    shell(f"unshare --mount bash -ec '{private}; kubeadm init phase etcd local --config kubeadm.yaml'")
    try:
        until(lambda: request("GET", "/readyz", to="127.0.0.1", port=2381)[0] == 200, "the static pod is ready")
        tls = "--cacert pki/etcd/ca.crt --cert pki/etcd/peer.crt --key pki/etcd/peer.key"
        shell(f"revgate put key value --endpoint https://127.0.0.1:2379 {tls}")
    finally:
        shell("rm ~/manifests/etcd.yaml")
        until(lambda: not request("GET", "/livez", to="127.0.0.1", port=2381)[0], "the static pod has stopped")
