#!/usr/bin/env bash
# Runs the examples in README.md, docs/keys.md and docs/http-api.md, and checks the links of all pages.
source "$(dirname "$0")/../lib.sh"

have curl curl && have jq jq && have python3 python3 || skip "curl, jq or python3 is not available here"

# Prints the code blocks of a page that call a server, with the port of the running server.
# examples PAGE LANGUAGE
examples() {
    awk -v start="\`\`\`$2" '
        $0 == start { inside = 1; block = ""; next }
        /^```/ { if (inside && block ~ /localhost:2379/) printf "%s\n", block; inside = 0 }
        inside { block = block $0 "\n" }' "$1" | sed "s/localhost:2379/127.0.0.1:$PORT/g"
}

# Replaces curl in the examples. Fails for an error status or an empty response. A stream must return keys, and is then stopped.
curl() {
    local status=0 answer
    answer=$(command curl -fsS --max-time 3 "$@") || status=$?
    echo "$answer"
    case " $* " in
    *" -N "*) [ "$status" -eq 28 ] && grep -qE '"kv"|"type":"put"' <<<"$answer" ;;
    *) [ "$status" -eq 0 ] && [ -n "$answer" ] ;;
    esac
}
# Runs the shell examples of a page in order. Stops at the first command that fails.
shell_examples() (
    set -e
    source "$WORK/examples.sh"
)
# True if the JavaScript example opens a watch.
opens_watch() {
    local output
    output=$(timeout 3 node --experimental-websocket "$1" || true)
    grep -q 'created: true' <<<"$output"
}

check "all links and file names are valid" python3 tests/docs/links.py
start_revgate "$WORK/data-keys"
check "the commands of docs/keys.md print what the page shows" python3 tests/docs/console.py docs/keys.md "$PORT"
check "revgate stops without an error" stop_revgate
for page in README.md docs/http-api.md; do
    start_revgate "$WORK/data-$(basename "$page")"
    examples "$page" sh >"$WORK/examples.sh"
    check "$page has shell examples" grep -q curl "$WORK/examples.sh"
    # Do not call the function as a condition: bash would then ignore its `set -e`.
    set +e
    shell_examples
    status=$?
    set -e
    check "the shell examples of $page succeed" test "$status" -eq 0

    examples "$page" python >"$WORK/example.py"
    if [ -s "$WORK/example.py" ]; then
        check "the Python example of $page succeeds" python3 "$WORK/example.py"
    fi
    examples "$page" js >"$WORK/example.js"
    if [ -s "$WORK/example.js" ]; then
        if node --experimental-websocket -e WebSocket 2>/dev/null; then
            check "the JavaScript example of $page opens a watch" opens_watch "$WORK/example.js"
        else
            skipped "the JavaScript example of $page: no Node.js with WebSocket is available here"
        fi
    fi
    check "revgate stops without an error" stop_revgate
done
finish
