#!/usr/bin/env bash
# Tests the API with schemathesis: all responses must match the OpenAPI document, and none may be an internal error. The seed and the
# number of requests are fixed.
source "$(dirname "$0")/../../lib.sh"

# Minimum number of requests for each operation.
readonly REQUESTS_MIN=50
# An idle machine needs a small part of this time.
readonly SECONDS_MAX=1100

have curl curl && python_environment schemathesis --requirement tests/openapi/requirements.txt || skip "curl or the Python packages are not available here"
end_of_setup

ask() { curl -sS --max-time 60 "http://127.0.0.1:$PORT$1" -d "$2"; }

start_revgate "$WORK/data"
export SCHEMATHESIS_HOOKS="$PWD/tests/openapi/hooks.py" HYPOTHESIS_STORAGE_DIRECTORY="$WORK/hypothesis"
export REVGATE_REQUEST_COUNTS="$WORK/requests.json"
status=0
timeout "$SECONDS_MAX" "$PYTHON" -m schemathesis.cli --no-color --config-file tests/openapi/schemathesis.toml \
    run "http://127.0.0.1:$PORT/openapi.json" || status=$?
check "schemathesis finds no errors" test "$status" -eq 0

enough() {
    "$PYTHON" - "$REVGATE_REQUEST_COUNTS" "$REQUESTS_MIN" "http://127.0.0.1:$PORT/openapi.json" <<'PY'
import json
import sys
import urllib.request
sent, least, document = json.load(open(sys.argv[1])), int(sys.argv[2]), json.load(urllib.request.urlopen(sys.argv[3]))
posts = [f"POST {path}" for path, methods in document["paths"].items() if path.startswith("/v3/") and "post" in methods]
print(f"{sum(sent.values())} requests, {len(posts)} operations of the API, "
      f"at least {min(sent.get(post, 0) for post in posts)} requests each")
too_few = [post for post in posts if sent.get(post, 0) < least]
print(*too_few, sep="\n")
sys.exit(bool(too_few))
PY
}
check "every operation received enough requests" enough

# Cases that schemathesis omits, for the reasons in tests/openapi/hooks.py.
watch_without_deadline() {
    local watch created= event=
    exec {watch}< <(exec curl -sN --max-time 60 "http://127.0.0.1:$PORT/v3/watch" \
        -d '{"create_request":{"key":"c2NoZW1h"}}')
    local curl=$!
    read -r created <&"$watch" && ask /v3/kv/put '{"key":"c2NoZW1h"}' >&2 && read -r event <&"$watch"
    kill "$curl" 2>/dev/null || true
    exec {watch}<&-
    [[ $created == *'"created":true'* && $event == *'"events":[{"kv":{"key":"c2NoZW1h"'* ]]
}
alarm_raised_and_cleared() {
    local member
    member=$(ask /v3/maintenance/status '{}' | sed -nE 's/.*"member_id":"([0-9]+)".*/\1/p')
    ask /v3/maintenance/alarm "{\"action\":\"ACTIVATE\",\"memberID\":\"$member\",\"alarm\":\"NOSPACE\"}" | contains NOSPACE &&
    ask /v3/kv/put '{"key":"c2NoZW1h"}' | contains '"code":8' &&
    ask /v3/maintenance/alarm "{\"action\":\"DEACTIVATE\",\"memberID\":\"$member\",\"alarm\":\"NOSPACE\"}" | contains header &&
    ask /v3/kv/put '{"key":"c2NoZW1h"}' | contains '"revision"'
}
check "a watch without a timeout stays open" watch_without_deadline
check "an alarm can be raised and disarmed" alarm_raised_and_cleared
check "revgate has not panicked" bash -c "! grep -q panicked '$WORK/server.log'"
check "revgate stops without an error" stop_revgate
finish
