"""Objects whose keys contain the name of a namespace at every level, for the tests of docs/control-plane.md."""

import json
from collections.abc import Callable
from pathlib import Path

# Services are stored in /registry/services/specs/, and their endpoints in /registry/services/endpoints/.
NAMESPACES = ("shop", "shop-2", "specs", "endpoints")
NAMESPACED_GROUP, CLUSTER_GROUP = "example.com", "cluster.example.com"
# The plural `pods` must not be omitted like the built-in resource.
CUSTOM_RESOURCES = ((NAMESPACED_GROUP, "shop"), (NAMESPACED_GROUP, "pods"), (CLUSTER_GROUP, "shop"))
CUSTOM_KINDS = f"shop.{NAMESPACED_GROUP},pods.{NAMESPACED_GROUP}"
LABEL = "similar"
RBAC = "rbac.authorization.k8s.io/v1"
SELECTOR = f"{CUSTOM_KINDS},shop.{CLUSTER_GROUP},services,endpoints,configmaps,roles,clusterroles -A -l {LABEL}"


def manifest(version: str, kind: str, name: str, namespace: str | None = None, **content: object) -> dict:
    metadata = {"name": name, "labels": {LABEL: "old"}} | ({"namespace": namespace} if namespace else {})
    return {"apiVersion": version, "kind": kind, "metadata": metadata, **content}


def definition(group: str, plural: str) -> dict:
    spec = {
        "group": group,
        "scope": "Cluster" if group == CLUSTER_GROUP else "Namespaced",
        "names": {"plural": plural, "kind": f"Custom{plural.title()}"},
        "versions": [
            {"name": "v1", "served": True, "storage": True, "schema": {"openAPIV3Schema": {"type": "object"}}}
        ],
    }
    return manifest("apiextensions.k8s.io/v1", "CustomResourceDefinition", f"{plural}.{group}", spec=spec)


def recoverable(namespace: str) -> dict[str, dict]:
    """Returns the objects that a recovery of the namespace must select, by their keys."""
    objects = (
        ("configmaps", "v1", "ConfigMap", "shop", {}),
        ("services/specs", "v1", "Service", "shop", {"spec": {"ports": [{"port": 80}]}}),
        ("roles", RBAC, "Role", 'needs"escaping', {}),
        (f"{NAMESPACED_GROUP}/shop", f"{NAMESPACED_GROUP}/v1", "CustomShop", "shop", {}),
        (f"{NAMESPACED_GROUP}/pods", f"{NAMESPACED_GROUP}/v1", "CustomPods", "shop", {}),
    )
    return {
        f"/registry/{folder}/{namespace}/{name}": manifest(version, kind, name, namespace, **content)
        for folder, version, kind, name, content in objects
    }


def create(shell: Callable[[str], str]) -> None:
    def create_all(items: list[dict]) -> None:
        Path("similar.json").write_text(json.dumps({"apiVersion": "v1", "kind": "List", "items": items}))
        shell("kubectl create --validate=false -f similar.json")

    create_all([definition(*resource) for resource in CUSTOM_RESOURCES])
    for group, plural in CUSTOM_RESOURCES:
        shell(f"until kubectl api-resources -o name | grep -Fx {plural}.{group}; do sleep 0.2; done")
    items = []
    for name in NAMESPACES:
        items += [manifest("v1", "Namespace", name), *recoverable(name).values()]
        items += [manifest("v1", "Endpoints", "shop", name), manifest(RBAC, "ClusterRole", name)]
        items += [manifest(f"{CLUSTER_GROUP}/v1", "CustomShop", name)]
    create_all(items)
