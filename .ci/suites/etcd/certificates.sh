#!/usr/bin/env bash
# Tries generated certificates against revgate and etcd. revgate must accept none that etcd refuses, and docs/internals/security.md
# must list those that only etcd accepts.
source "$(dirname "$0")/../../lib.sh"

have python3 python3 && have openssl openssl && etcd_tool etcdctl && ETCD=$(.ci/fetch-etcd) ||
    skip "Python, openssl or etcd is not available here"
end_of_setup
REVGATE=$(realpath "$REVGATE")
export REVGATE ETCD ETCDCTL="$TOOL_DIR/bin/etcdctl"

check "revgate and etcd accept the same certificates, except the documented ones" \
    python3 tests/certificates/compare.py "$WORK"
finish
