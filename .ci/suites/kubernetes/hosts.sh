#!/usr/bin/env bash
# Follows the pages about kubeadm and the chart on three hosts, each with a real kubelet in namespaces of its own: the life cycle
# of a control plane, the move from etcd, drains and a dead node. Needs root and cgroup v1.
source "$(dirname "$0")/../../lib.sh"

readonly RUNTIME="$TOOL_DIR/container-runtime" PROXIES="$TOOL_DIR/proxies"
export PYTEST_SECONDS_MAX=3600

[ "$(id -u)" -eq 0 ] && [ -e /sys/fs/cgroup/memory/tasks ] || skip "the user is not root, or the machine lacks cgroup v1"
have ip iproute2 && have iptables iptables && have curl curl && have openssl openssl && have jq jq &&
    unpacked_packages container-runtime containerd runc containernetworking-plugins busybox-static &&
    unpacked_packages proxies nginx haproxy liblua5.3-0 libopentracing-c-wrapper0 libopentracing1 &&
    test_environment ||
    skip "the Debian or Python packages are not available here"
conda_tool kubelet kubernetes-server=1.34.3 && conda_tool kubectl kubernetes-client=1.34.3 &&
    conda_tool helm kubernetes-helm=4.2.0 && conda_tool coredns coredns=1.8.4 &&
    ETCD=$(.ci/fetch-etcd) && etcd_tool etcdctl || skip "Kubernetes or etcd is not available here"
end_of_setup

install -D "$REVGATE" "$WORK/bin/revgate"
ln -s "$TOOL_DIR/bin/etcdctl" "$WORK/bin"
printf '#!/bin/sh\nLD_LIBRARY_PATH=%q exec %q "$@"\n' "$(echo "$PROXIES"/usr/lib/*-gnu)" "$PROXIES/usr/sbin/haproxy" >"$WORK/bin/haproxy"
chmod +x "$WORK/bin/haproxy"
export REVGATE="$WORK/bin/revgate" ETCD CNI_PATH="$RUNTIME/usr/lib/cni" PORT=0
export PATH="$WORK/bin:$RUNTIME/usr/bin:$RUNTIME/usr/sbin:$RUNTIME/bin:$PATH"
# pytest stops the hosts itself, unless it is interrupted.
stop_hosts() { for hosts in "$WORK"/tests/*/hosts; do tests/hosts/nodes.sh down "$hosts"; done; }
trap 'stop_hosts; clean_up' EXIT
run_pytest 3 tests/hosts --basetemp "$WORK/tests" --tb short --durations 3 --capture no
finish
