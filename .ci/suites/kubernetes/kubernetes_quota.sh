#!/usr/bin/env bash
# Lets a faulty controller fill the store of a Kubernetes API server: etcd, and revgate with a quota for each resource.
# Then compares the objects that revgate decodes with those of the API server.
# Needs root, and micromamba to install Kubernetes.
#
#     .ci/suites/kubernetes/kubernetes_quota.sh [etcd] [revgate]
#
# Logs and data stay in target/ci/kubernetes-quota. There, revgate/store.db is a snapshot with the full resource.
source "$(dirname "$0")/../../lib.sh"

readonly DIRECTORY="$OUTPUT_DIR/kubernetes-quota"
# The PID namespace ends all processes of the test when the suite ends.
readonly UNSHARE=(unshare --net --pid --kill-child --mount-proc)

"${UNSHARE[@]}" true || skip "namespaces are not available here"
have ip iproute2 && have openssl openssl && have python3 python3 || skip "the tools are not available here"
conda_tool kube-apiserver kubernetes-server=1.34.3 && conda_tool kubectl kubernetes-client=1.34.3 ||
    skip "Kubernetes is not available here"
REVGATE=$(realpath --canonicalize-missing "$REVGATE")
export no_proxy='*' NO_PROXY='*'

# scenario STORE BINARY
scenario() {
    rm -rf "${DIRECTORY:?}/$1" && mkdir -p "$DIRECTORY/$1" &&
        "${UNSHARE[@]}" env --chdir="$DIRECTORY/$1" \
            bash -c 'ip link set lo up && python3 -Bu "$@"' bash "$PWD/tests/control_plane/quota.py" "$@"
}

if [ "$#" -eq 0 ]; then set -- etcd revgate; fi
for store in "$@"; do
    case $store in
    etcd)
        etcd=$(.ci/fetch-etcd) || skip "etcd is not available here"
        check "on etcd, the cluster becomes read-only" scenario etcd "$etcd"
        ;;
    revgate) check "on revgate, one resource is refused, and all objects decode" scenario revgate "$REVGATE" ;;
    *) fail "unknown store '$store': use etcd or revgate" ;;
    esac
done
finish
