#!/usr/bin/env bash
# Compares docs/settings.md with `etcd --help`, and tries each flag of etcd on revgate.
source "$(dirname "$0")/../../lib.sh"

have python3 python3 || skip "python3 is not available here"
ETCD=$(.ci/fetch-etcd) || skip "etcd is not available here"
end_of_setup

"$ETCD" --help >"$WORK/help" 2>&1
for comparison in classes defaults empty; do
    check "flags of etcd: $comparison" python3 tests/docs/etcd_flags.py "$comparison" "$WORK/help" "$REVGATE"
done
finish
