#!/usr/bin/env bash
# Checks the data file of revgate with bbolt and etcdutl, and exchanges files with bbolt.
source "$(dirname "$0")/../../lib.sh"

have curl curl && etcd_tool bbolt && etcd_tool etcdutl && go_modules tests/interop/bolt ||
    skip "curl, bbolt or etcdutl is not available here"
go_program tests/interop/bolt . interop-bolt
end_of_setup
readonly BIN="$TOOL_DIR/bin"

# Writes three keys in ten revisions, deletes one, and compacts the history.
write_keys() {
    local number
    for number in $(seq 10); do
        curl -fsS -d "{\"key\":\"a2V5$((number % 3))w==\",\"value\":\"$(printf '%0400d' "$number" | base64 -w0)\"}" \
            "http://127.0.0.1:$PORT/v3/kv/put"
    done
    curl -fsS -d '{"key":"a2V50w=="}' "http://127.0.0.1:$PORT/v3/kv/deleterange"
    curl -fsS -d '{"revision":"6","physical":true}' "http://127.0.0.1:$PORT/v3/kv/compaction"
    curl -fsS -d '{"TTL":"600","ID":"7"}' "http://127.0.0.1:$PORT/v3/lease/grant"
} >/dev/null

# Writes 4 MB of history, compacts it, and defragments the file. The file must shrink by more than half.
shrink_file() {
    local number value before
    value=$(head -c 30000 /dev/zero | base64 -w0)
    for number in $(seq 120); do
        curl -fsS -d "{\"key\":\"bGFyZ2U=\",\"value\":\"$value\"}" "http://127.0.0.1:$PORT/v3/kv/put" >/dev/null
    done
    curl -fsS -d '{"revision":"120","physical":true}' "http://127.0.0.1:$PORT/v3/kv/compaction" >/dev/null
    before=$(stat -c %s "$db")
    curl -fsS -d '{}' "http://127.0.0.1:$PORT/v3/maintenance/defragment" >/dev/null
    echo "$before bytes before, $(stat -c %s "$db") bytes after"
    [ "$(stat -c %s "$db")" -lt $((before / 2)) ]
}

start_revgate "$WORK/data"
check "revgate writes keys" write_keys
check "revgate stops without an error" stop_revgate
db="$WORK/data/member/snap/db"
check "bbolt accepts the file" "$BIN/bbolt" check "$db"
start_revgate "$WORK/data"
check "a defragmentation shrinks the file in use" shrink_file
kill_revgate
check "bbolt accepts the file after SIGKILL" "$BIN/bbolt" check "$db"
start_revgate "$WORK/data"
check "revgate opens the file again, and stops without an error" stop_revgate
check "bbolt accepts the file with its list of free pages" "$BIN/bbolt" check "$db"
check "bbolt lists the keys" "$BIN/bbolt" keys --format hex "$db" key
for bucket in key meta lease; do
    check "bbolt lists the bucket $bucket" grep -qx "$bucket" <("$BIN/bbolt" buckets "$db")
done
check "etcdutl hashes the keys" "$BIN/etcdutl" hashkv "$db"
check "etcdutl shows the status" "$BIN/etcdutl" --write-out table snapshot status "$db"

# These tests need this program, so `cargo test` ignores them.
REVGATE_INTEROP_BOLT="$BIN/interop-bolt" run_cargo_tests 2 .ci/cargo test --locked --lib bolt::tests::interop -- --ignored
finish
