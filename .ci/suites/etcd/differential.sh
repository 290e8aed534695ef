#!/usr/bin/env bash
# Sends the same requests to etcd and to revgate, and compares the responses. See tests/differential.
# Arguments go to run.py.
source "$(dirname "$0")/../../lib.sh"

have python3 python3 && etcd=$(.ci/fetch-etcd) || skip "python3 or etcd is not available here"
end_of_setup
status=0
python3 tests/differential/run.py --etcd "$etcd" --revgate "$REVGATE" "$@" | tee "$WORK/log" || status=$?
read -r PASSED FAILED < <(awk '/^[0-9]+ passed, [0-9]+ failed$/ { ok = $1; bad = $3 } END { print ok + 0, bad + 0 }' \
    "$WORK/log")
check "the comparison is complete" test "$status" -le 1 -a "$PASSED" -gt 0
finish
