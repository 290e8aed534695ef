#!/usr/bin/env bash
# Runs the chart, and kubeadm's static pod, on a real kubelet. The short form installs three members, and upgrades and rolls
# back under writes, and runs the pod of docs/recipes.md and a parent chart. The long form adds mistakes of operators, upgrades from the last
# release, and each command of the chart's pages. Needs root and cgroup v1.
# With NODE_RELEASE_FILES, the node gets the image from these files of .ci/release, and an image of the last release.
source "$(dirname "$0")/../../lib.sh"

readonly NODE="$WORK/node" RUNTIME="$TOOL_DIR/container-runtime"
export PYTEST_SECONDS_MAX=7200

[ "$(id -u)" -eq 0 ] && [ -e /sys/fs/cgroup/memory/tasks ] || skip "the user is not root, or the machine lacks cgroup v1"
have ip iproute2 && have iptables iptables && have curl curl && have openssl openssl &&
    unpacked_packages container-runtime containerd runc containernetworking-plugins busybox-static &&
    unpacked_packages nginx nginx &&
    test_environment ||
    skip "the Debian or Python packages are not available here"
conda_tool kubelet kubernetes-server=1.34.3 && conda_tool kubectl kubernetes-client=1.34.3 &&
    conda_tool helm kubernetes-helm=4.2.0 && conda_tool coredns coredns=1.8.4 || skip "Kubernetes is not available here"
if [ -n "${REVGATE_CI_LONG:-}" ]; then
    conda_tool rclone rclone=1.73.3 && conda_tool prometheus prometheus=2.34.0 && conda_tool minio minio-server=2025.01.20 &&
        ETCD=$(.ci/fetch-etcd) || skip "rclone, Prometheus, MinIO or etcd is not available here"
    build_release "$LAST_RELEASE"
fi
end_of_setup

install -D "$REVGATE" "$WORK/bin/revgate"
export REVGATE="$WORK/bin/revgate" CNI_PATH="$RUNTIME/usr/lib/cni" NODE_MEMORY=6000000000
export PATH="$WORK/bin:$RUNTIME/usr/bin:$RUNTIME/usr/sbin:$RUNTIME/bin:$PATH"
node() { tests/node/node.sh "$1" "$NODE" "${@:2}"; }
trap 'node down; clean_up' EXIT
node up
if [ -n "${NODE_RELEASE_FILES:-}" ]; then
    node exec ctr --namespace k8s.io images import --base-name docker.io/library/revgate - \
        <"$NODE_RELEASE_FILES/revgate-$IMAGE_TAG-image.oci.tar"
else
    node image "revgate:$IMAGE_TAG" revgate "etcd=$REVGATE"
fi
if [ -n "${NODE_RELEASE_FILES:-}${REVGATE_CI_LONG:-}" ]; then
    released="$TOOL_DIR/bin/revgate-$LAST_RELEASE"
    node image "revgate:$("$released" --version | awk 'NR == 1 { print $2 }')" "revgate=$released"
fi
IMAGE_USER=0:0 node image "registry.example/etcd:$IMAGE_TAG" "etcd=$REVGATE"
node image curlimages/curl:8.11.1 curl busybox
install -D -m 644 tests/node/nginx.conf "$WORK/nginx/etc/nginx/nginx.conf"
install -d -m 1777 "$WORK/nginx/tmp"
IMAGE_FILES="$WORK/nginx" IMAGE_USER=101 node image nginxinc/nginx-unprivileged:stable "$TOOL_DIR/nginx/usr/sbin/nginx"
if [ -n "${REVGATE_CI_LONG:-}" ]; then
    node image rclone/rclone:1.73.3 rclone busybox
    node image etcd:upstream "etcd=$ETCD"
fi

# The tests run on the node, where the names of services work.
variables=(ON_NODE=1 PYTHONDONTWRITEBYTECODE=1 "PYTHONPATH=$PYTHONPATH" "ETCD=${ETCD:-}"
    "LAST_RELEASE=$LAST_RELEASE" "NODE_RELEASE_FILES=${NODE_RELEASE_FILES:-}"
    "IMAGE_TAG=$IMAGE_TAG" "CAMPAIGN_SEED=${CAMPAIGN_SEED:-1}" "CAMPAIGN_ROUNDS=${CAMPAIGN_ROUNDS:-100}")
echo "exec $(printf '%q ' tests/node/node.sh exec "$NODE" env "${variables[@]}" "$PYTHON") \"\$@\"" >"$WORK/python"
chmod +x "$WORK/python"
export PYTHON="$WORK/python" PORT=0
if [ $# -gt 0 ]; then
    selection=("$@")
elif [ -n "${REVGATE_CI_LONG:-}" ]; then
    selection=(28 tests/node)
else
    selection=(4 tests/node/test_basics.py tests/node/test_sync.py
        tests/node/test_dependency.py::test_the_application_of_a_parent_reads_a_key_under_an_assigned_user)
fi
run_pytest "${selection[@]}" --basetemp "$WORK/tests" --tb short -o junit_family=xunit1
finish
