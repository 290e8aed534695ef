#!/usr/bin/env bash
# Lets revgate follow a real etcd: copies, forwarded calls, faults on both sides, TLS, users, and `revgate migrate`.
# FOLLOW_SCENARIOS selects the scenarios whose name contains one of its words. The short form omits those that are
# marked as long_only.
source "$(dirname "$0")/../../lib.sh"

python_environment follow --requirement tests/kit/requirements.txt || skip "pytest is not available here"
have openssl openssl && ETCD=$(.ci/fetch-etcd) && etcd_tool etcdutl ||
    skip "openssl, etcd or etcdutl is not available here"
end_of_setup
export REVGATE ETCD PATH="$TOOL_DIR/bin:$PATH"

selection=()
if [ -z "${REVGATE_CI_LONG:-}${FOLLOW_SCENARIOS:-}" ]; then selection=(-m "not long_only"); fi
check "the scenarios pass" run_scenarios FOLLOW_SCENARIOS "" tests/follow "${selection[@]}" --numprocesses 2 --dist worksteal
finish
