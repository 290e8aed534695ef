#!/usr/bin/env bash
# Lets revgate follow a real etcd: copies, forwarded calls, faults on both sides, TLS, users, and `revgate migrate`.
# The short form omits the scenarios with the marker `long`.
source "$(dirname "$0")/../../lib.sh"

test_environment || skip "pytest is not available here"
have openssl openssl && ETCD=$(.ci/fetch-etcd) && etcd_tool etcdutl ||
    skip "openssl, etcd or etcdutl is not available here"
end_of_setup
export REVGATE ETCD PATH="$TOOL_DIR/bin:$PATH"

selection=()
if [ -z "${REVGATE_CI_LONG:-}" ] && ! has_arguments; then selection=(-m "not long"); fi
check "the scenarios pass" run_scenarios "" tests/follow "${selection[@]}" --numprocesses 2 --dist worksteal
finish
