"""Moves a control plane from etcd to one revgate member, then to three, and back to etcd. Kills revgate's leader every minute."""

import time

from cluster import ControlPlane, create_credentials
from processes import log, until
from store import Store, create_certificates
from workload import NODES, Traffic, create_nodes, create_pods, wait_for_rollouts

KILL_INTERVAL_SECONDS = 60
KILLS_MIN, KILLS_MAX = 5, 20
CHECKS = "apiserver_storage_consistency_checks_total"
CACHE_READS = "apiserver_watch_cache_consistent_read_total"
BUSY_RESOURCES = ["pods", "leases", "replicasets", "configmaps"]


def restart_leader(store):
    leader = until(store.leader, "the store has a leader")
    leader.kill()
    # The leader of a cluster stays down until the others can serve without it.
    if len(store.members) > 1:
        survivor = (store.members.index(leader) + 1) % len(store.members)
        until(lambda: store.call("kv/range", {"key": "AA=="}, survivor), "another member is the leader")
    leader.start()


def kill_until_caches_are_checked(store, plane):
    """Kills the leader repeatedly, until the API server has compared its caches with the store.

    The API server checks each cache every 5 to 7.5 minutes. Checks before the first kill are ignored.
    """
    before = None
    for kills in range(1, KILLS_MAX + 1):
        restart_leader(store)
        before = before or until(plane.api.metrics, "the API server responds")
        time.sleep(KILL_INTERVAL_SECONDS)
        plane.assert_running()
        total = until(plane.api.metrics, "the API server responds")
        checks = {status: total(CHECKS, status=status) for status in ("success", "error", "failure")}
        fallbacks = total(CACHE_READS, fallback="true")
        log(f"kill {kills}: revision {store.revision()}, cache checks {checks}, {total(CACHE_READS)} lists, {fallbacks} fallbacks")
        assert checks["failure"] == 0 and fallbacks == 0
        passed = [{"resource": resource, "status": "success"} for resource in BUSY_RESOURCES]
        if kills >= KILLS_MIN and all(total(CHECKS, **labels) > before(CHECKS, **labels) for labels in passed):
            assert total(CACHE_READS) > 0 and total("etcd_requests_total", operation="listStream") > 0
            return
    raise AssertionError("the API server has not checked its caches")


def survive_kills(store, plane):
    with Traffic(plane.api) as traffic:
        kill_until_caches_are_checked(store, plane)
    writes = traffic.seconds["patch"]
    log(f"{traffic.rollouts} rollouts, {len(writes)} checked writes, slowest {max(writes):.1f} s, {traffic.errors} failed requests")
    wait_for_rollouts(plane.api)


def move(store, plane, kind, size):
    """Moves the data as described in docs/control-plane.md, and checks that all pods and nodes keep their UIDs."""
    def identities(api):
        return {item["metadata"]["uid"] for kind in ("nodes", "pods") for item in api.items(f"/api/v1/{kind}")}

    plane.stop_controllers()
    before = identities(plane.api)
    plane.stop()
    store = store.move_to(kind, size)
    plane = ControlPlane(store)
    assert len(before) >= NODES and identities(plane.api) == before
    log(f"moved {len(before)} nodes and pods to {kind} with {size} member(s)")
    return store, plane


def main():
    create_certificates()
    create_credentials()
    store = Store("etcd")
    plane = ControlPlane(store)
    create_nodes(plane.api)

    store, plane = move(store, plane, "revgate", 1)
    plane.start_controllers()
    create_pods(plane.api)
    survive_kills(store, plane)

    store, plane = move(store, plane, "revgate", 3)
    plane.start_controllers()
    survive_kills(store, plane)

    move(store, plane, "etcd", 1)


if __name__ == "__main__":
    main()
