#!/usr/bin/env bash
# Runs a command while holding a lock, so that only one machine runs it at a time. Other machines wait for the lock.
#
#     ./lock.sh NAME COMMAND...
set -euo pipefail
set -m # Starts each background process in its own process group.

readonly SERVER=${REVGATE_ENDPOINT:-http://localhost:2379}

call() { curl -fsS -d "$2" "${@:3}" "$SERVER/v3/$1"; }

# Makes up to five attempts at a call, and prints only the response that succeeds.
retry() {
    local pause response
    for pause in 0 0.2 1 2 4; do
        sleep "$pause"
        if response=$(call "$@"); then
            echo "$response"
            return
        fi
    done
    return 1
}

# Stops the command and the renewal with all their processes, and releases the lock.
clean_up() {
    for group in $(jobs -p); do
        kill -- "-$group" 2>/dev/null || true
    done
    wait 2>/dev/null
    # If this fails, the lease expires.
    call lease/revoke "$lease" --max-time 5 --retry 1 >/dev/null || true
}

# Renews the lease, also after a failed request. Ends this script before another machine can get the lock.
renew() {
    # The lease of 15 s may be 4 s old already.
    local deadline=$((SECONDS + 8)) sent left response
    while sleep 2 && ((sent = SECONDS, left = deadline - sent, left > 0)); do
        if response=$(call lease/keepalive "$lease" --max-time $((left < 4 ? left : 4)) | jq -e .result); then
            # The response to an expired lease has no TTL.
            jq -e .TTL <<<"$response" >/dev/null || break
            deadline=$((sent + 11))
        fi
    done
    echo "the lease has expired or cannot be renewed" >&2
    kill $$
}

# The lock belongs to the lease: if this machine fails, the lease expires, and the next machine gets the lock.
lease=$(retry lease/grant '{"TTL":"15"}' --max-time 4 | jq -c '{ID}')
trap clean_up EXIT
trap 'exit 1' INT TERM
renew &

name=$(printf %s "$1" | base64 | tr -d '\n')
# A repeated request is safe, because it has the same lease. In the background, it does not delay signals.
retry lock/lock "$(jq -c --arg name "$name" '{$name, lease: .ID}' <<<"$lease")" >/dev/null &
wait $!
"${@:2}" <&0 &
wait $!
