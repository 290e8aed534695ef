#!/usr/bin/env bash
# Runs a Kubernetes control plane with 1,000 simulated nodes and 10,000 pods, and kills its store. Needs root and 8 GiB of memory.
#   .ci/suites/kubernetes/control_plane.sh compare    compares the performance of etcd and revgate instead
# NODES sets the number of nodes. Logs and data stay in target/ci/control-plane.
source "$(dirname "$0")/../../lib.sh"
source tests/control_plane/build.sh

readonly SCENARIO=${1:-faults}
# The PID namespace ends all processes of the scenario when the suite ends.
readonly UNSHARE=(unshare --net --pid --kill-child --mount-proc)

"${UNSHARE[@]}" true || skip "namespaces are not available here"
have ip iproute2 && have openssl openssl && etcd_tool etcdutl || skip "the tools are not available here"
build_control_plane
ETCD_BINARY=$(.ci/fetch-etcd)
export REVGATE ETCD_BINARY PATH="$TOOL_DIR/bin:$PATH" no_proxy='*' NO_PROXY='*'

rm -rf "${KUBE_OUTPUT:?}/$SCENARIO"
mkdir "$KUBE_OUTPUT/$SCENARIO"
check "$SCENARIO" "${UNSHARE[@]}" env --chdir="$KUBE_OUTPUT/$SCENARIO" \
    bash -c 'ip link set lo up && python3 -Bu "$0"' "$PWD/tests/control_plane/$SCENARIO.py"
finish
