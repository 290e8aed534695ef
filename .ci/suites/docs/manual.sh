#!/usr/bin/env bash
# Checks the links, the length and the commands of all pages, and runs the commands that need only a server.
source "$(dirname "$0")/../../lib.sh"

have curl curl && have jq jq && have openssl openssl && have git git && test_environment ||
    skip "curl, jq, openssl, git or the Python packages are not available here"
end_of_setup
# The examples in Python need the dependencies of the client.
PATH="$(dirname "$PYTHON"):$PATH"
export REVGATE PYTHONDONTWRITEBYTECODE=1

# True if the JavaScript example of the HTTP API opens a watch.
opens_watch() {
    python3 tests/docs/block.py docs/watches.md "Watches on /v3" js | sed "s/localhost:2379/127.0.0.1:$PORT/g" >"$WORK/example.js"
    # The example runs until the server stops.
    grep -q 'created: true' < <(timeout 30 node "$WORK/example.js" 2>"$WORK/example.log")
}
# True if the election of the manual gets its lock, and then a fenced write succeeds.
elects_a_leader() {
    python3 tests/docs/block.py docs/locks.md "Keys and locks" js | sed "s/localhost:2379/127.0.0.1:$PORT/g" >"$WORK/election.js"
    cat >>"$WORK/election.js" <<JS
setInterval(async () => {
  if (!lock) return;
  const body = JSON.stringify({ if: [{ key: lock.key, revision: lock.revision }], do: [{ add: "terms", value: 1 }] });
  process.exit((await fetch("http://127.0.0.1:$PORT/kv", { method: "POST", body })).ok ? 0 : 1);
}, 100);
JS
    timeout 60 node "$WORK/election.js"
}
parses_as_javascript() { python3 tests/docs/block.py "$@" js | node --check -; }

check "each check finds its fault" python3 tests/docs/test_checks.py
check "all links are valid, and all pages are short and reachable" python3 tests/docs/links.py
check "the references have the routes, settings and metrics of the program" python3 tests/docs/reference.py "$REVGATE"
check "the README has the figures of the benchmarks" python3 tests/docs/figures.py
check "all commands, flags, suites and values of the chart exist" python3 tests/docs/commands.py "$REVGATE"
check "the commands that need only a server succeed" python3 tests/docs/execute.py "$REVGATE"

start_revgate "$WORK/data"
check "the commands of docs/keys.md print what the page shows" python3 tests/docs/console.py docs/keys.md "$PORT"
check "the commands of docs/locks.md print what the page shows" python3 tests/docs/console.py docs/locks.md "$PORT"
if have node nodejs; then
    check "the JavaScript example for /v3 opens a watch" opens_watch
    check "the election of docs/locks.md elects a leader" elects_a_leader
    check "the JavaScript example of docs/watches.md is valid" parses_as_javascript docs/watches.md Browsers
else
    skipped "the JavaScript examples: Node.js is not available here"
fi
check "revgate stops without an error" stop_revgate
finish
