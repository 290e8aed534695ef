#!/usr/bin/env bash
# Tests the JavaScript client in Node.js and in Chromium, its types, and its installation with npm.
# The long form uses Firefox.
# UPDATE_TYPES=1 writes revgate.d.mts anew.
source "$(dirname "$0")/../../lib.sh"

readonly TESTS=82 PACKAGE="$PWD/clients/javascript" MODULES="$TOOL_DIR/client_javascript/node_modules"

if [ -n "${REVGATE_CI_LONG:-}" ]; then
    conda_tool firefox firefox=157 || skip "Firefox is not available here"
    FIREFOX=$(command -v firefox) && export FIREFOX
fi
have chromium chromium && node_packages client_javascript tests/clients/javascript/package.json ||
    skip "Chromium, Node.js or TypeScript is not available here"
end_of_setup

tsc() { "$MODULES/.bin/tsc" --strict --target es2022 --module nodenext "$@"; }

# tsc checks a module that its command line names, even if a declaration file lies beside it.
types_are_current() {
    tsc --allowJs --checkJs --skipLibCheck --types node --typeRoots "$MODULES/@types" --declaration --emitDeclarationOnly \
        --outDir "$WORK/types" "$PACKAGE/revgate.mjs" || return 1
    if [ -n "${UPDATE_TYPES:-}" ]; then cp "$WORK/types/revgate.d.mts" "$PACKAGE"; fi
    diff -u "$PACKAGE/revgate.d.mts" "$WORK/types/revgate.d.mts"
}
check "the module has correct types, and revgate.d.mts is current (if not: UPDATE_TYPES=1)" types_are_current

# installs DIRECTORY SOURCE
installs() (
    mkdir "$1" && cp tests/clients/javascript/usage.mts "$1" && cd "$1" && echo '{}' >package.json &&
        npm install --install-links --offline --no-audit --no-fund --silent "$2" && [ ! -L node_modules/revgate ] &&
        node --input-type=module -e 'import { Client } from "revgate"; new Client("localhost:2379")'
)
check "the package installs from its directory" installs "$WORK/copied" "$PACKAGE"
archive=$(cd "$WORK" && npm pack --silent "$PACKAGE")
check "the package installs from its archive" installs "$WORK/packed" "$WORK/$archive"
check "a strict TypeScript program accepts both" tsc --noEmit --skipDefaultLibCheck "$WORK"/{copied,packed}/usage.mts
check "the package has the version of the server" test "$archive" = "revgate-$IMAGE_TAG.tgz"

status=0
REVGATE="$REVGATE" NODE_PATH="$MODULES" timeout 1200 node --test --test-concurrency=2 --test-reporter=tap \
    tests/clients/javascript/*.test.mjs | tee "$WORK/report" || status=$?
passed=$(sed -nE 's/^# pass ([0-9]+)$/\1/p' "$WORK/report")
PASSED=$((PASSED + passed))
check "node succeeds" test "$status" -eq 0
check "all $TESTS tests pass" test "$passed" = "$TESTS"
finish
