#!/usr/bin/env bash
# Moves a Kubernetes control plane under load from etcd to revgate, by the steps of docs/control-plane.md.
# Needs root, and micromamba to install Kubernetes. Logs and data stay in target/ci/kubernetes-move.
source "$(dirname "$0")/../../lib.sh"

readonly DIRECTORY="$OUTPUT_DIR/kubernetes-move"
# The PID namespace ends all processes of the test when the suite ends.
readonly UNSHARE=(unshare --net --pid --kill-child --mount-proc)

"${UNSHARE[@]}" true || skip "namespaces are not available here"
have ip iproute2 && have openssl openssl && have python3 python3 || skip "the tools are not available here"
conda_tool kube-apiserver kubernetes-server=1.34.3 && ETCD_BINARY=$(.ci/fetch-etcd) ||
    skip "Kubernetes or etcd is not available here"
export REVGATE ETCD_BINARY PYTHONPATH+=":$PWD/tests/control_plane" no_proxy='*' NO_PROXY='*'

rm -rf "$DIRECTORY"
mkdir "$DIRECTORY"
check "the control plane does not notice the takeover" "${UNSHARE[@]}" env --chdir="$DIRECTORY" \
    bash -c "ip link set lo up && python3 -Bu ${PWD@Q}/tests/follow/kubernetes_move.py"
finish
