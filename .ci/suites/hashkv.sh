#!/usr/bin/env bash
# Writes the same history to etcd and to revgate, and compares its hash at every revision. Also checks a snapshot of revgate with
# etcdutl and bbolt.
source "$(dirname "$0")/../lib.sh"

ETCD_PID=
stop_etcd() {
    [ -n "$ETCD_PID" ] || return 0
    kill -TERM "$ETCD_PID" 2>/dev/null || true
    wait "$ETCD_PID" || true
    ETCD_PID=
}
trap 'stop_etcd; clean_up' EXIT

have curl curl && have python3 python3 && ETCD=$(.ci/fetch-etcd) || skip "curl, python3 or etcd is not available here"

start_etcd() {
    ETCD_PORT=$(tests/free-port)
    local peer tries
    peer="http://127.0.0.1:$(tests/free-port)"
    "$ETCD" --data-dir "$WORK/etcd" --listen-client-urls "http://127.0.0.1:$ETCD_PORT" \
        --advertise-client-urls "http://127.0.0.1:$ETCD_PORT" --listen-peer-urls "$peer" \
        --initial-advertise-peer-urls "$peer" --initial-cluster "default=$peer" >"$WORK/etcd.log" 2>&1 &
    ETCD_PID=$!
    for tries in $(seq 300); do
        if curl -fsS "http://127.0.0.1:$ETCD_PORT/health" 2>/dev/null | contains '"true"'; then return 0; fi
        if ! kill -0 "$ETCD_PID" 2>/dev/null; then break; fi
        sleep 0.1
    done
    echo "etcd is not ready after $tries tries:"
    cat "$WORK/etcd.log"
    return 1
}

check "revgate starts" start_revgate "$WORK/data"
check "etcd starts" start_etcd
compare() { python3 tests/interop/same_hash.py "http://127.0.0.1:$ETCD_PORT" "http://127.0.0.1:$PORT"; }
check "the same history has the same hash" compare

readonly BIN="$PWD/target/ci/bin"
take_snapshot() { python3 tests/interop/take_snapshot.py "http://127.0.0.1:$PORT" "$WORK/snapshot"; }
check "the snapshot matches its hash" take_snapshot
if etcd_tool bbolt && etcd_tool etcdutl; then
    check "etcdutl shows the status of the snapshot" "$BIN/etcdutl" --write-out table snapshot status "$WORK/snapshot"
    check "etcdutl restores the snapshot" "$BIN/etcdutl" snapshot restore "$WORK/snapshot" --data-dir "$WORK/restored"
    check "bbolt accepts the restored file" timeout 60 "$BIN/bbolt" check "$WORK/restored/member/snap/db"
    defragment() { curl -fsS -d '{}' "http://127.0.0.1:$PORT/v3/maintenance/defragment"; }
    check "revgate defragments its file" defragment
    check "the hashes are still the same" compare
    check "revgate stops without an error" stop_revgate
    check "bbolt accepts the defragmented file" timeout 60 "$BIN/bbolt" check "$WORK/data/member/snap/db"
else
    skipped "hashkv: etcdutl or bbolt cannot be built here"
fi
finish
