#!/usr/bin/env bash
# Writes the same history to etcd and to revgate, and compares its hash at every revision. Also checks a snapshot of revgate with
# etcdutl and bbolt.
source "$(dirname "$0")/../../lib.sh"

ETCD_PID=
trap 'SERVER_PID=$ETCD_PID stop_revgate || true; clean_up' EXIT

have curl curl && have python3 python3 && ETCD=$(.ci/fetch-etcd) || skip "curl, python3 or etcd is not available here"
etcd_tool bbolt && etcd_tool etcdutl || skip "etcdutl or bbolt cannot be built here"
end_of_setup

# The local variables keep the process, the port and the log of revgate apart from those of etcd.
start_etcd() {
    local SERVER_PID PORT SERVER_LOG=$WORK/etcd.log status=0
    ETCD_BINARY=$ETCD REVGATE=tests/clients/etcd-as-revgate start_revgate "$WORK/etcd" || status=$?
    ETCD_PID=$SERVER_PID ETCD_PORT=$PORT
    return "$status"
}

check "revgate starts" start_revgate "$WORK/data"
check "etcd starts" start_etcd
compare() { python3 tests/interop/same_hash.py "http://127.0.0.1:$ETCD_PORT" "http://127.0.0.1:$PORT"; }
check "the same history has the same hash" compare

readonly BIN="$TOOL_DIR/bin"
take_snapshot() { python3 tests/interop/take_snapshot.py "http://127.0.0.1:$PORT" "$WORK/snapshot"; }
check "the snapshot matches its hash" take_snapshot
check "etcdutl shows the status of the snapshot" "$BIN/etcdutl" --write-out table snapshot status "$WORK/snapshot"
check "etcdutl restores the snapshot" "$BIN/etcdutl" snapshot restore "$WORK/snapshot" --data-dir "$WORK/restored"
check "bbolt accepts the restored file" timeout 60 "$BIN/bbolt" check "$WORK/restored/member/snap/db"
defragment() { curl -fsS -d '{}' "http://127.0.0.1:$PORT/v3/maintenance/defragment"; }
check "revgate defragments its file" defragment
check "the hashes are still the same" compare
check "revgate stops without an error" stop_revgate
check "bbolt accepts the defragmented file" timeout 60 "$BIN/bbolt" check "$WORK/data/member/snap/db"
finish
