#!/usr/bin/env bash
# Tests the web console: its types, its pure modules, and scenarios in a headless Chromium.
# Without REVGATE_CI_LONG, the short form runs only the scenarios that are defined with `centralScenario`.
# `.ci/run console -- PATTERN` runs only the scenarios whose names match, central or not.
#
#   CONSOLE_PICTURES=DIR    writes the pictures to this directory, such as docs/console, instead of target/ci/console/pictures
#   CONSOLE_ALL_PICTURES=1  takes each picture in both widths and both colour schemes
#   CONSOLE_TIMEOUT_MS=N    limits each wait to this time instead of 120 s
source "$(dirname "$0")/../../lib.sh"

readonly SECONDS_MAX=3000

# Runs the tests in a file, and counts the results.
# run_tests FILE NODE_ARGUMENTS...
run_tests() {
    local status=0 reason passed
    isolated timeout "$SECONDS_MAX" node --test --test-reporter=tap "${@:2}" "tests/console/$1" | tee "$WORK/report" || status=$?
    passed=$(grep '^ok ' "$WORK/report" | grep -cv '# SKIP' || true)
    PASSED=$((PASSED + passed))
    FAILED=$((FAILED + $(grep -c '^not ok ' "$WORK/report" || true)))
    while read -r reason; do skipped "$reason"; done < <(sed -n 's/^# skipped: //p' "$WORK/report")
    check "$1 succeeds" test "$status" -eq 0 -a "$passed" -gt 0
}

# Prints a command for each failed scenario. Dots replace the characters that are special in a pattern or in the shell.
print_repeat_commands() {
    local name
    while read -r name; do
        print_repeat_of "'${name//[^[:alnum:] ,-]/.}'"
    done < <(sed -nE 's|^not ok [0-9]+ - ([^/])|\1|p' "$WORK/report")
}

# Checks a copy of the sources, in which the minified lit-html is replaced with its type declarations.
check_types() {
    local copy="$WORK/web"
    mkdir -p "$copy/vendor" && ln -s "$modules/node_modules" "$copy" &&
        cp src/api/console/web/*.js tests/console/{package.json,types.d.ts,tsconfig.json} "$copy" &&
        echo 'export * from "lit-html";' >"$copy/vendor/lit-html.d.ts" &&
        "$modules/node_modules/.bin/tsc" --project "$copy"
}

modules="$TOOL_DIR/console"
node_packages console tests/console/package.json || skip "Node.js or the packages in tests/console/package.json are not available here"
have ip iproute2 || true
have jq jq || true
have chromium chromium || skipped "console: the scenarios need Chromium"
end_of_setup

export REVGATE NODE_PATH="$modules/node_modules" TMPDIR="$WORK" CONSOLE_PICTURES="${CONSOLE_PICTURES:-$OUTPUT_DIR/console/pictures}"
check "the types are correct" check_types
run_tests modules.test.js
if command -v chromium >/dev/null; then
    CHROMIUM=$(command -v chromium) run_tests browser.test.js --test-name-pattern="${ARGUMENTS[*]:-.}"
    print_repeat_commands
fi
finish
