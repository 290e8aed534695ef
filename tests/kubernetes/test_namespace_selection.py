"""Tests the keys that docs/control-plane.md selects. The suite `kubernetes_undo` runs the whole procedure."""

from pathlib import Path

import similar_keys
from block import block
from control_plane import REVGATE, api, shell, until

PAGE = Path(__file__).resolve().parents[2] / "docs/control-plane.md"
CREATED_BY_CONTROLLERS = {"serviceaccounts": "default", "configmaps": "kube-root-ca.crt"}


def is_complete(namespace):
    return all(api(f"/api/v1/namespaces/{namespace}/{kind}/{name}") for kind, name in CREATED_BY_CONTROLLERS.items())


def test_selects_exactly_the_objects_of_the_namespace(store):
    similar_keys.create(shell)
    until(lambda: all(map(is_complete, similar_keys.NAMESPACES)), "the namespaces are complete")
    shell(f"mkdir recovery; {REVGATE} export /registry/ --endpoint {store.url} >recovery/all.jsonl")
    for namespace in similar_keys.NAMESPACES:
        selected = shell(f"NAMESPACE={namespace}\n{block(PAGE, 'Recover a deleted namespace', 'sh', 1)}")
        automatic = {f"/registry/{kind}/{namespace}/{name}" for kind, name in CREATED_BY_CONTROLLERS.items()}
        assert set(selected.splitlines()) == automatic | set(similar_keys.recoverable(namespace))
    shell(f"kubectl delete namespaces,crds,clusterroles -l {similar_keys.LABEL} --wait=false")
