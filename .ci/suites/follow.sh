#!/usr/bin/env bash
# Lets revgate follow a real etcd: copies, forwarded calls, faults on both sides, TLS, users, and `revgate migrate`.
# FOLLOW_SCENARIOS selects the scenarios whose name contains one of its words. The short form omits those that are
# marked as long_only.
source "$(dirname "$0")/../lib.sh"

have python3 python3 && have openssl openssl && ETCD=$(.ci/fetch-etcd) && etcd_tool etcdutl ||
    skip "python3, openssl, etcd or etcdutl is not available here"
end_of_setup
export REVGATE ETCD PATH="$TOOL_DIR/bin:$PATH"

read -ra selection <<<"${FOLLOW_SCENARIOS:-}"
if [ -z "${REVGATE_CI_LONG:-}" ] && [ "${#selection[@]}" -eq 0 ]; then selection=(--short); fi
check "the scenarios pass" python3 tests/follow/run.py "${selection[@]}"
finish
