#!/usr/bin/env bash
# Gives revgate the directories of a real etcd. It must refuse them without a change, and restore them without a loss.
source "$(dirname "$0")/../../lib.sh"

{ have python3 python3 && ETCD=$(.ci/fetch-etcd); } || skip "python3, go or etcd is not available here"
etcd_tool etcdutl || skip "etcdutl cannot be built here"
end_of_setup

check "revgate refuses the directories of etcd, and restores them without a loss" \
    timeout 300 python3 -B tests/interop/etcd_files.py "$REVGATE" "$ETCD" "$TOOL_DIR/bin/etcdutl"
finish
