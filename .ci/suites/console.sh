#!/usr/bin/env bash
# Tests the web console: its types, its pure modules, and scenarios in a headless Chromium.
#
#   CONSOLE_TESTS=PATTERN   runs only the scenarios whose names match
#   CONSOLE_PICTURES=DIR    writes the pictures to this directory, such as docs/console, instead of target/ci/console/pictures
#   CONSOLE_ALL_PICTURES=1  takes each picture in both widths and both colour schemes
#   CONSOLE_TIMEOUT_MS=N    limits each wait to this time instead of 60 s
source "$(dirname "$0")/../lib.sh"

readonly SECONDS_MAX=900

# Runs the tests in a file, and counts the results.
# run_tests FILE NODE_ARGUMENTS...
run_tests() {
    local status=0 reason
    timeout "$SECONDS_MAX" node --test --test-reporter=tap "${@:2}" "tests/console/$1" | tee "$WORK/report" || status=$?
    PASSED=$((PASSED + $(grep '^ok ' "$WORK/report" | grep -cv '# SKIP' || true)))
    FAILED=$((FAILED + $(grep -c '^not ok ' "$WORK/report" || true)))
    while read -r reason; do skipped "$reason"; done < <(sed -n 's/^# skipped: //p' "$WORK/report")
    check "$1 succeeds" test "$status" -eq 0
}

# Checks a copy of the sources, in which the minified lit-html is replaced with its type declarations.
check_types() {
    local copy="$modules/web"
    rm -rf "$copy" && mkdir -p "$copy/vendor" &&
        cp src/api/console/web/*.js tests/console/{types.d.ts,tsconfig.json} "$copy" &&
        echo 'export * from "lit-html";' >"$copy/vendor/lit-html.d.ts" &&
        "$modules/node_modules/.bin/tsc" --project "$copy"
}

modules="$PWD/target/ci/console"
node_packages console tests/console/package.json && node -e 'process.exit(parseInt(process.versions.node) >= 20 ? 0 : 1)' ||
    skip "Node.js 20 or the packages in tests/console/package.json are not available here"

export REVGATE NODE_PATH="$modules/node_modules" TMPDIR="$WORK" CONSOLE_PICTURES="${CONSOLE_PICTURES:-$modules/pictures}"
check "the types are correct" check_types
run_tests modules.test.js
if have chromium chromium; then
    CHROMIUM=$(command -v chromium) run_tests browser.test.js --test-name-pattern="${CONSOLE_TESTS:-.}"
else
    skipped "console: the scenarios need Chromium"
fi
finish
