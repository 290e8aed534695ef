#!/usr/bin/env bash
# Follows docs/control-plane.md with the API server and the controllers of Kubernetes, and a backup in MinIO.
# Needs root, and micromamba to install Kubernetes.
source "$(dirname "$0")/../../lib.sh"

# The PID namespace ends all processes of the test when the suite ends.
readonly UNSHARE=(unshare --net --pid --kill-child --mount-proc)

"${UNSHARE[@]}" true || skip "namespaces are not available here"
have ip iproute2 && have openssl openssl && have jq jq && have python3 python3 || skip "the tools are not available here"
conda_tool kube-apiserver kubernetes-server=1.34.3 && conda_tool kubectl kubernetes-client=1.34.3 &&
    conda_tool minio minio-server=2025.01.20 || skip "Kubernetes or MinIO is not available here"
export REVGATE PYTHONPATH+=":$PWD/tests/kubernetes"

check "the commands of the page recover a namespace and the store" "${UNSHARE[@]}" env --chdir="$WORK" \
    bash -c 'ip link set lo up && python3 -Bu "$@"' bash "$PWD/tests/backup/kubernetes_undo.py"
finish
