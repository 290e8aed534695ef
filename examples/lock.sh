#!/usr/bin/env bash
# Runs a command while holding a lock, so that only one machine runs it at a time. Other machines wait for the lock.
#
#     ./lock.sh NAME COMMAND...
#
# REVGATE_ENDPOINT can list several members, separated by commas. After a failed request, the script uses the next one.
set -euo pipefail
set -m # Starts each background process in its own process group.

IFS=", " read -ra SERVERS <<<"${REVGATE_ENDPOINT:-http://localhost:2379}"

encoded() { jq -rn --arg text "$1" '$text | @uri'; }

lock="/lock?name=$(encoded "$1")"
# With a claim, a repeated request continues the first one.
claim=$(od -An -N16 -tx1 /dev/urandom | tr -d ' ')
holder="$HOSTNAME $claim"
response=$(mktemp)
# One line for each failed request. Unlike a variable, a file is shared with the background processes.
failures=$(mktemp)

server() { echo "${SERVERS[$(wc -l <"$failures") % ${#SERVERS[@]}]}"; }
use_next_server() { echo >>"$failures"; }

# Waits for the lock, and gives up after five failed requests. If this machine fails, the lock expires after 15 s.
acquire() {
    local pause status
    for pause in 0 0.2 1 2 4; do
        sleep "$pause"
        # Status 423 means that another client still holds the lock.
        while status=$(curl -sS -X PUT -d "$holder" -o "$response" -w '%{http_code}' --connect-timeout 4 --max-time 610 \
            "$(server)$lock&ttl=15&wait=10m&claim=$claim"); do
            case $status in
            200) return ;;
            423) ;;
            *) echo "status $status: $(<"$response")" >&2 && break ;;
            esac
        done
        use_next_server
    done
    return 1
}

# Renews the lock, and retries until the deadline. A success moves the deadline, which stays 4 s ahead of the expiry.
renew() {
    local sent left
    while ((sent = SECONDS, left = deadline - sent, left > 0)); do
        case $(curl -sS -X POST -H "If-Match: $revision" -o /dev/null -w '%{http_code}' --max-time $((left < 4 ? left : 4)) \
            "$(server)/kv?key=$key&renew") in
        200) deadline=$((sent + 11)) && return ;;
        404 | 412) break ;;
        esac
        use_next_server
        sleep 1
    done
    echo "the lock has expired or cannot be renewed" >&2
    return 1
}

# Stops the command and the renewal with all their processes, and releases the lock.
clean_up() {
    # A background process that is stopped right at its start still has the traps of this script.
    [ "$BASHPID" = $$ ] || return 0
    for group in $(jobs -p); do
        kill -- "-$group" 2>/dev/null || true
    done
    wait 2>/dev/null
    # The body keeps the request from releasing the lock of another holder. If it fails, the lock expires.
    for _ in "${SERVERS[@]}"; do
        case $(curl -s -X DELETE -d "$holder" -o /dev/null -w '%{http_code}' --max-time 5 --retry 1 "$(server)$lock") in
        2?? | 4??) break ;;
        esac
        use_next_server
    done
    rm "$response" "$failures"
}

trap clean_up EXIT
trap 'exit 1' INT TERM
# In the background, the wait does not delay signals.
acquire &
wait $!
key=$(encoded "$(jq -r .key "$response")")
revision=$(jq .revision "$response")

# The response may be late, so only a renewal shows how long the lock lasts.
deadline=$((SECONDS + 8))
renew
{
    while sleep 2 && renew; do :; done
    kill $$
} &
"${@:2}" <&0 &
wait $!
