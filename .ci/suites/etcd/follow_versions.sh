#!/usr/bin/env bash
# Runs the scenarios that are too slow for the suite `follow`, and its central ones against older versions of etcd.
# FOLLOW_VERSIONS selects the versions, with `current` for the slow scenarios.
source "$(dirname "$0")/../../lib.sh"

test_environment || skip "pytest is not available here"
have openssl openssl && etcd_tool etcdctl ||
    skip "openssl or etcdctl is not available here"
export REVGATE PATH="$TOOL_DIR/bin:$PATH"

read -ra versions <<<"${FOLLOW_VERSIONS:-current 3.4.16 3.5.16 3.5.37 3.6.18}"
declare -A programs
for version in "${versions[@]}"; do
    programs[$version]=$(if [ "$version" = current ]; then .ci/fetch-etcd; else dir=$(older_etcd "$version") && echo "$dir/etcd"; fi) ||
        skipped "follow_versions: etcd $version is not available here"
done
end_of_setup

for version in "${versions[@]}"; do
    [ -n "${programs[$version]}" ] || continue
    kind=central selection=(tests/follow -m central)
    if [ "$version" = current ]; then kind=extended selection=(tests/follow/extended_*.py); fi
    ETCD="${programs[$version]}" check "the $kind scenarios pass with etcd ($version)" \
        run_scenarios "FOLLOW_VERSIONS=$version" "${selection[@]}" --numprocesses 2 --dist worksteal
done
finish
