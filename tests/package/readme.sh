# shellcheck shell=bash
# Runs the examples of the README against an installed program. Suites source this file after .ci/lib.sh.

have_readme_tools() {
    have curl curl && have jq jq && have python3 python3 && have node nodejs
}

# Starts a server with the README's arguments, in an empty directory outside the checkout.
# start_as_readme COMMAND...
start_as_readme() {
    local -a arguments
    read -ra arguments < <(sed -nE 's/^cargo run --release -- (serve[^#]*).*/\1/p' README.md) &&
        start_member env -C "$(mktemp -d -p "$WORK")" "$@" "${arguments[@]}" --listen-client-urls http://127.0.0.1:0
}

# Runs the `console` blocks of a page, which must have at least one command.
# prints_as_shown PAGE
prints_as_shown() { grep -q '^\$ ' "$1" && env -C "$WORK" python3 -B "$PWD/tests/docs/console.py" "$1" "$PORT"; }

# Runs the README's script in Node.js until it has printed as many lines as the README shows.
watch_prints_as_shown() {
    local expected fence='```'
    expected=$(python3 -B tests/docs/block.py README.md Watch text) &&
        python3 -B tests/docs/block.py README.md Watch js | sed "s/localhost:2379/127.0.0.1:$PORT/g" >"$WORK/watch.js" || return 1
    echo "let left = $(wc -l <<<"$expected"); socket.addEventListener('message', () => --left || process.exit());" >>"$WORK/watch.js"
    printf '%s\n' "${fence}console" '$ timeout 50 node watch.js' "$expected" "$fence" >"$WORK/watch.md"
    prints_as_shown "$WORK/watch.md"
}

serves_console() { curl -fsSL -H 'Accept: text/html' "http://127.0.0.1:$PORT/" | contains -i '<!doctype html>'; }

# check_readme LABEL COMMAND...
check_readme() {
    if ! start_as_readme "${@:2}"; then
        fail "$1: the server starts with the README's arguments"
        stop_revgate || true
        return
    fi
    check "$1: the commands print what the README shows" prints_as_shown "$PWD/README.md"
    check "$1: the WebSocket prints what the README shows" watch_prints_as_shown
    check "$1: the program serves the web console" serves_console
    check "$1: the server stops without an error" stop_revgate
}
