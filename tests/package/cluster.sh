# shellcheck shell=bash
# A cluster whose members run different programs. Suites source this file after .ci/lib.sh.

declare -A MEMBER_PIDS=() CLIENT_URLS=()
PEERS=

# Repeats a command for up to two minutes, until it succeeds.
eventually() {
    local deadline=$((SECONDS + 120))
    until "$@" 2>"$WORK/attempt"; do
        [ "$SECONDS" -lt "$deadline" ] || { cat "$WORK/attempt" && return 1; }
        sleep 0.5
    done
}

# call MEMBER PATH CURL_ARGUMENTS...
call() { curl -fsS --max-time 60 "${@:3}" "${CLIENT_URLS[$1]}$2"; }

# Starts a listed member in the background.
# run_member NAME COMMAND...
run_member() {
    local peer
    peer=$(tr , '\n' <<<"$PEERS" | sed -n "s/^$1=//p")
    CLIENT_URLS[$1]=http://127.0.0.1:$(tests/free-port)
    # The long election timeout allows for emulation.
    env -C "$WORK" "${@:2}" serve --name "$1" --data-dir "$1.data" --listen-client-urls "${CLIENT_URLS[$1]}" --election-timeout 3000 \
        --listen-peer-urls "$peer" --initial-advertise-peer-urls "$peer" --initial-cluster "$PEERS" >>"$WORK/$1.log" 2>&1 &
    MEMBER_PIDS[$1]=$!
}

# Adds members to the --initial-cluster of later starts.
# list_members NAMES...
list_members() {
    local name
    for name in "$@"; do PEERS+=${PEERS:+,}$name=http://127.0.0.1:$(tests/free-port); done
}

# become_ready NAMES...
become_ready() {
    local name
    for name in "$@"; do eventually call "$name" /readyz -o /dev/null || { tail -n 30 "$WORK/$name.log" && return 1; }; done
}

# Fails if a member ends with an error.
# stop_members NAMES...
stop_members() {
    local name status=0
    for name in "$@"; do
        kill "${MEMBER_PIDS[$name]}" && wait "${MEMBER_PIDS[$name]}" || status=1
        unset "MEMBER_PIDS[$name]"
    done
    return "$status"
}
trap 'stop_members "${!MEMBER_PIDS[@]}" || true; clean_up' EXIT

# Writes binary values from one byte to many pages, and deletes some of them.
# write_through MEMBER
write_through() {
    local bytes
    for bytes in 1 300 5000 100000; do
        head -c "$bytes" /dev/urandom >"$WORK/value"
        call "$1" "/kv/$1/$bytes/[1-10]" --fail-early -X PUT --data-binary "@$WORK/value" >/dev/null &&
            call "$1" "/kv/$1/$bytes/1" | cmp - "$WORK/value" && call "$1" "/kv/$1/$bytes/1" -X DELETE >/dev/null || return 1
    done
}

# Returns true if all running members have the same revision and hash. A linearizable read makes each one catch up first.
hashes_are_equal() {
    local name
    for name in "${!MEMBER_PIDS[@]}"; do
        call "$name" /v3/kv/range -d '{"key":"AA=="}' >/dev/null &&
            call "$name" /v3/maintenance/hashkv -d '{}' | jq -ce 'select(.hash) | [.header.cluster_id, .header.revision, .hash]' || return 1
    done >"$WORK/hashes"
    cat "$WORK/hashes"
    [ "$(uniq -c "$WORK/hashes" | awk '{ print $1 }')" = "${#MEMBER_PIDS[@]}" ]
}

# voter_ids MEMBER
voter_ids() { call "$1" /v3/cluster/member/list -d '{}' | jq -r '.members[] | select(.isLearner | not) | .ID' | sort; }
