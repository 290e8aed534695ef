#!/usr/bin/env bash
# Gives revgate the directories of a real etcd. It must refuse them without a change, and restore them without a loss.
source "$(dirname "$0")/../lib.sh"

{ have python3 python3 && ETCD=$(.ci/fetch-etcd); } || skip "python3, go or etcd is not available here"
etcd_tool etcdutl || skip "etcdutl cannot be built here"

status=0
PYTHONDONTWRITEBYTECODE=1 timeout 300 python3 tests/interop/etcd_files.py "$REVGATE" "$ETCD" "$PWD/target/ci/bin/etcdutl" |
    tee "$WORK/results" || status=$?
PASSED=$(grep -c '^ok: ' "$WORK/results" || true)
check "all directories of etcd are handled safely" test "$status" -eq 0
finish
