#!/usr/bin/env bash
# Runs the scenarios that are too slow for the suite `follow`, and its central ones against older versions of etcd.
# FOLLOW_VERSIONS selects the versions, with `current` for the slow scenarios. FOLLOW_SCENARIOS is as in `follow`.
source "$(dirname "$0")/../lib.sh"

have python3 python3 && have openssl openssl && etcd_tool etcdctl ||
    skip "python3, openssl or etcdctl is not available here"
export REVGATE PATH="$TOOL_DIR/bin:$PATH"

read -ra versions <<<"${FOLLOW_VERSIONS:-current 3.4.16 3.5.16 3.5.37 3.6.18}"
declare -A programs
for version in "${versions[@]}"; do
    programs[$version]=$(if [ "$version" = current ]; then .ci/fetch-etcd; else dir=$(older_etcd "$version") && echo "$dir/etcd"; fi) ||
        skipped "follow_versions: etcd $version is not available here"
done
end_of_setup

read -ra words <<<"${FOLLOW_SCENARIOS:-}"
for version in "${versions[@]}"; do
    [ -n "${programs[$version]}" ] || continue
    if [ "$version" = current ]; then kind=extended; else kind=central; fi
    check "the $kind scenarios pass with etcd ($version)" env ETCD="${programs[$version]}" python3 tests/follow/run.py \
        "--$kind" --repeat "FOLLOW_VERSIONS=$version .ci/run follow_versions" "${words[@]}"
done
finish
