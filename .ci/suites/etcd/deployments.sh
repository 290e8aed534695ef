#!/usr/bin/env bash
# Starts clusters under the name `etcd`, with the arguments, variables and files of kubeadm, Debian, kubespray and k3s.
# ORIGINAL=1 runs etcd instead, which checks these inputs. TOOLS selects deployments, for example TOOLS="debian k3s".
source "$(dirname "$0")/../../lib.sh"

have python3 python3 && have openssl openssl && etcd_tool etcdctl || skip "Python, openssl or etcdctl is not available here"
if [ -n "$ORIGINAL" ]; then REVGATE=$(.ci/fetch-etcd) || skip "etcd is not available here"; fi
end_of_setup
export REVGATE ORIGINAL ETCDCTL="$TOOL_DIR/bin/etcdctl"
read -ra tools <<<"${TOOLS:-kubeadm kubeadm_external debian kubespray k3s}"

# The clusters run at the same time, because they mostly wait for elections.
declare -A pids
for tool in "${tools[@]}"; do
    isolated python3 tests/deployments/run.py "$tool" "$WORK/$tool" >"$WORK/$tool.log" 2>&1 &
    pids[$tool]=$!
done
for tool in "${tools[@]}"; do
    check "$tool: three members replicate, require certificates, and restart" wait "${pids[$tool]}"
    cat "$WORK/$tool.log"
done
finish
