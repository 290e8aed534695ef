#!/usr/bin/env bash
# Uses the JSON API as shell scripts do, with curl, jq and base64. ORIGINAL=1 skips what etcd does not support.
source "$(dirname "$0")/../../lib.sh"

readonly WAIT_SECONDS_MAX=15

have curl curl && have jq jq || skip "curl or jq is not available here"
end_of_setup

b64() { printf %s "$1" | base64 -w0; }
# `-d` sets the content type to `application/x-www-form-urlencoded`.
call() { curl -sS --max-time "$WAIT_SECONDS_MAX" "$E$1" -d "$2" "${@:3}"; }
put() { call /v3/kv/put "{\"key\":\"$(b64 "$1")\",\"value\":\"$(b64 "$2")\"}"; }
get() { call /v3/kv/range "{\"key\":\"$(b64 "$1")\"}"; }
# Prints the end of the range of a prefix: the prefix with its last byte increased by 1.
prefix_end() {
    local last
    printf -v last '\\x%02x' $(($(printf '%d' "'${1: -1}") + 1))
    printf "%s$last" "${1%?}"
}
prefix() { printf '"key":"%s","range_end":"%s"' "$(b64 "$1")" "$(b64 "$(prefix_end "$1")")"; }
is() {
    if [ "$1" = "$2" ]; then return 0; fi
    printf 'expected: %s\nfound:    %s\n' "$2" "$1"
    return 1
}
# Waits until a file has a number of lines.
lines() {
    local end=$((SECONDS + WAIT_SECONDS_MAX))
    until [ "$(wc -l <"$1")" -ge "$2" ]; do
        if [ "$SECONDS" -ge "$end" ]; then
            echo "$1 does not have $2 lines after $WAIT_SECONDS_MAX s:"
            cat "$1"
            return 1
        fi
        sleep 0.05
    done
}

put_then_get() {
    local revision
    revision=$(put foo "bar baz" | jq -r .header.revision)
    is "$(get foo | jq -r '.kvs[0].value' | base64 -d)" "bar baz" &&
        is "$(get foo | jq -r '.kvs[0] | "\(.key | @base64d) \(.mod_revision) \(.version)"')" "foo $revision 1"
}

absent_key() {
    is "$(get absent | jq -r '.kvs // [] | length')" 0 && is "$(get absent | jq -r '.count // "0"')" 0
}

binary_value() {
    local body="$WORK/body.json"
    head -c 100000 /dev/urandom >"$WORK/blob"
    # The body is too long for an argument. curl sends it after the response "100 Continue".
    jq -n --arg key "$(b64 blob)" --rawfile value <(base64 -w0 "$WORK/blob") '{$key, $value}' >"$body"
    is "$(call /v3/kv/put "@$body" -H 'Expect: 100-continue' -o /dev/null -w '%{http_code}')" 200 &&
        get blob | jq -r '.kvs[0].value' | base64 -d | cmp - "$WORK/blob"
}

unpadded_base64() {
    # Other tools use the URL-safe alphabet, or omit the padding.
    is "$(call /v3/kv/put '{"key":"cGFkPz8","value":"_-8"}' -o /dev/null -w '%{http_code}')" 200 &&
        is "$(get 'pad??' | jq -r '.kvs[0].value')" "/+8="
}

list_by_prefix() {
    local name
    for name in config/c config/a config/b confirm; do put "$name" "of $name" >/dev/null; done
    is "$(call /v3/kv/range "{$(prefix config/)}" | jq -r '.kvs[] | "\(.key | @base64d)=\(.value | @base64d)"')" \
        "$(printf '%s\n' 'config/a=of config/a' 'config/b=of config/b' 'config/c=of config/c')" &&
        is "$(call /v3/kv/range "{$(prefix config/),\"count_only\":true}" | jq -r .count)" 3 &&
        is "$(call /v3/kv/range "{$(prefix config/),\"keys_only\":true,\"limit\":\"1\"}" | jq -c '[.more, .kvs[0].value]')" \
            '[true,null]' &&
        is "$(call /v3/kv/range "{$(prefix config/),\"sort_order\":\"DESCEND\",\"sort_target\":\"KEY\",\"limit\":1}" |
            jq -r '.kvs[0].key | @base64d')" config/c
}

delete_by_prefix() {
    local name
    for name in old/1 old/2; do put "$name" x >/dev/null; done
    is "$(call /v3/kv/deleterange "{$(prefix old/),\"prev_kv\":true}" | jq -r '"\(.deleted) \(.prev_kvs | length)"')" "2 2" &&
        is "$(call /v3/kv/deleterange "{$(prefix old/)}" | jq -r '.deleted // "0"')" 0
}

create_once() {
    local key txn
    key=$(b64 leader)
    txn="{\"compare\":[{\"key\":\"$key\",\"target\":\"CREATE\",\"create_revision\":\"0\"}],
          \"success\":[{\"request_put\":{\"key\":\"$key\",\"value\":\"$(b64 me)\"}}],
          \"failure\":[{\"request_range\":{\"key\":\"$key\"}}]}"
    is "$(call /v3/kv/txn "$txn" | jq -r '.succeeded // false')" true &&
        is "$(call /v3/kv/txn "$txn" | jq -r '.succeeded // false')" false &&
        is "$(call /v3/kv/txn "$txn" | jq -r '.responses[0].response_range.kvs[0].value | @base64d')" me
}

read_the_past() {
    local revision
    revision=$(put past one | jq -r .header.revision)
    put past two >/dev/null
    is "$(call /v3/kv/range "{\"key\":\"$(b64 past)\",\"revision\":$revision}" | jq -r '.kvs[0].value | @base64d')" one
}

# jq rounds large numbers, so the id must be a string.
lease_life() {
    local id
    id=$(call /v3/lease/grant '{"TTL":600,"ID":9007199254740993}' | jq -r .ID)
    is "$id" 9007199254740993 || return
    call /v3/kv/put "{\"key\":\"$(b64 leased)\",\"lease\":$id}" >/dev/null
    is "$(call /v3/lease/keepalive "{\"ID\":\"$id\"}" | jq -r .result.TTL)" 600 &&
        is "$(call /v3/lease/timetolive "{\"ID\":$id,\"keys\":true}" | jq -r '.keys[0] | @base64d')" leased &&
        is "$(call /v3/lease/leases '{}' | jq -r --arg id "$id" 'any(.leases[]; .ID == $id)')" true &&
        is "$(call /v3/kv/lease/revoke "{\"ID\":\"$id\"}" -o /dev/null -w '%{http_code}')" 200 &&
        is "$(get leased | jq -r '.count // "0"')" 0
}

watch_lines() {
    local out="$WORK/watch" watcher status=0
    : >"$out"
    curl -sN "$E/v3/watch" -d "{\"create_request\":{$(prefix watched/)}}" >"$out" &
    watcher=$!
    {
        lines "$out" 1 && is "$(head -n 1 "$out" | jq -r .result.created)" true &&
            put watched/a one >/dev/null && lines "$out" 2 &&
            put watched/b two >/dev/null && lines "$out" 3 &&
            call /v3/kv/deleterange "{\"key\":\"$(b64 watched/a)\"}" >/dev/null &&
            lines "$out" 4 &&
            is "$(tail -n +2 "$out" | jq -r '.result.events[] | "\(.type // "PUT") \(.kv.key | @base64d)"')" \
                "$(printf '%s\n' 'PUT watched/a' 'PUT watched/b' 'DELETE watched/a')"
    } || status=1
    kill "$watcher"
    wait "$watcher" || true
    return "$status"
}

# `head` ends the watch after enough lines.
watch_history() {
    local first
    first=$(put replay one | jq -r .header.revision)
    put replay two >/dev/null
    is "$(curl -sN --max-time "$WAIT_SECONDS_MAX" "$E/v3/watch" \
        -d "{\"create_request\":{\"key\":\"$(b64 replay)\",\"start_revision\":\"$first\"}}" 2>/dev/null |
        head -n 2 | tail -n 1 | jq -r '.result.events[].kv.value | @base64d')" "$(printf 'one\ntwo')"
}

refusals() {
    is "$(call /v3/kv/put '{}' -w '\n%{http_code}' | tail -n 1)" 400 &&
        is "$(call /v3/kv/put '{}' | jq -r '"\(.code) \(.message)"')" "3 etcdserver: key is not provided" &&
        is "$(call /v3/kv/put '{' | jq -r .code)" 3 &&
        is "$(call /v3/kv/put '{"key":"***"}' -o /dev/null -w '%{http_code}')" 400 &&
        is "$(call /v3/nothing '{}' -w '\n%{http_code}' | tail -n 1)" 404 &&
        is "$(curl -sS "$E/v3/kv/put" | jq -r .code)" 12
}

# With `-f`, curl reports an error response by its exit status. Without it, the body contains the text in `.error`.
refusals_for_scripts() {
    local status=0
    curl -fsS "$E/v3/kv/put" -d '{}' >/dev/null 2>&1 || status=$?
    is "$status" 22 && is "$(call /v3/kv/put '{}' | jq -r .error)" "etcdserver: key is not provided"
}

no_body() {
    is "$(curl -sS -X POST "$E/v3/maintenance/status" | jq -r '.version | test("^[0-9]+\\.[0-9]+\\.[0-9]+$")')" true &&
        is "$(call /v3/cluster/member/list '' | jq -r '.members | length')" 1
}

other_ways() {
    is "$(call /v3beta/kv/range "{\"key\":\"$(b64 foo)\"}" | jq -r .count)" 1 &&
        is "$(call /v3/kv/range "{\"key\":\"$(b64 foo)\"}" --http1.0 | jq -r .count)" 1 &&
        is "$(call /v3/kv/range "{\"key\":\"$(b64 foo)\"}" --compressed | jq -r .count)" 1 &&
        is "$(call /v3/kv/range "{\"key\":\"$(b64 foo)\"}" -H 'Transfer-Encoding: chunked' | jq -r .count)" 1
}

# jq formats the body, orders the fields differently, and adds unknown fields.
made_by_jq() {
    is "$(jq -n '{value: ("x" | @base64), comment: {"any": ["thing", null, 1.5e3]}, key: ("jq" | @base64)}' |
        call /v3/kv/put @- -H 'Content-Type: application/json' -o /dev/null -w '%{http_code}')" 200 &&
        is "$(get jq | jq -r '.kvs[0].value | @base64d')" x
}

one_connection() {
    local body
    body="{\"key\":\"$(b64 foo)\"}"
    is "$(curl -sS -o /dev/null -o /dev/null -o /dev/null -w '%{num_connects}\n' -d "$body" \
        "$E/v3/kv/range" "$E/v3/kv/range" "$E/v3/kv/range" | paste -sd ' ')" "1 0 0"
}

side_doors() {
    is "$(curl -fsS "$E/health" | jq -r .health)" true &&
        is "$(curl -fsS "$E/version" | jq -r '[.etcdserver, .etcdcluster] | all(test("^[0-9]+\\.[0-9]+\\.[0-9]+$"))')" true &&
        is "$(curl -fsS "$E/readyz")" ok && is "$(curl -fsS "$E/livez")" ok &&
        is "$(curl -fsS "$E/metrics" | grep -c '^etcd_server_has_leader 1$')" 1
}

backup_and_restore_by_jq() {
    local name
    for name in 1 2 3; do put "backup/$name" "value $name" >/dev/null; done
    call /v3/kv/range "{$(prefix backup/)}" | jq -c '{success: [.kvs[] | {request_put: {key, value}}]}' >"$WORK/backup"
    call /v3/kv/deleterange "{$(prefix backup/)}" >/dev/null
    is "$(call /v3/kv/txn "@$WORK/backup" | jq -r '.responses | length')" 3 &&
        is "$(call /v3/kv/range "{$(prefix backup/)}" | jq -r '[.kvs[].value | @base64d] | join(",")')" \
            "value 1,value 2,value 3"
}

start_revgate "$WORK/data"
E="http://127.0.0.1:$PORT"
check "puts and gets a value" put_then_get
check "gets an absent key" absent_key
check "stores a binary file" binary_value
check "accepts other forms of base64" unpadded_base64
check "lists keys by prefix" list_by_prefix
check "deletes keys by prefix" delete_by_prefix
check "creates a key only once" create_once
check "reads an old revision" read_the_past
check "grants, renews and revokes a lease" lease_life
check "reads a watch line by line" watch_lines
check "watches the history" watch_history
check "returns errors" refusals
[ -n "$ORIGINAL" ] || check "returns errors that scripts can detect" refusals_for_scripts
check "handles requests without a body" no_body
check "accepts other paths and encodings" other_ways
check "accepts formatted JSON and unknown fields" made_by_jq
check "reuses a connection" one_connection
check "serves health, version and metrics" side_doors
check "restores keys from a JSON backup" backup_and_restore_by_jq
check "revgate stops without an error" stop_revgate
finish
