#!/usr/bin/env bash
# Moves data between etcd and revgate in both directions, with snapshots and data files. Compares hashes, the keys at every
# revision, leases and users.
source "$(dirname "$0")/../../lib.sh"

have python3 python3 && ETCD=$(.ci/fetch-etcd) || skip "python3, go or etcd is not available here"
readonly BIN="$TOOL_DIR/bin"
etcd_tool etcdutl || skip "etcdutl cannot be built here"
end_of_setup

status=0
timeout 900 python3 tests/interop/interchange.py "$REVGATE" "$ETCD" "$BIN/etcdutl" |
    tee "$WORK/results" || status=$?
PASSED=$(grep -c '^ok: ' "$WORK/results" || true)
check "the comparison succeeds" test "$status" -eq 0
finish
