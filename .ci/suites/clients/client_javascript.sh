#!/usr/bin/env bash
# Tests the JavaScript client in Node.js, also over TLS, and in Chromium; its types, its examples, and its installation with npm.
# The long form uses Firefox.
# UPDATE_TYPES=1 writes revgate.d.mts anew.
source "$(dirname "$0")/../../lib.sh"

readonly NODE_TESTS=117 BROWSER_TESTS=24 PACKAGE="$PWD/clients/javascript" MODULES="$TOOL_DIR/client_javascript/node_modules"

if [ -n "${REVGATE_CI_LONG:-}" ]; then
    conda_tool firefox firefox=157 || skip "Firefox is not available here"
    FIREFOX=$(command -v firefox) && export FIREFOX
fi
have chromium chromium && have openssl openssl && have git git && node_packages client_javascript tests/clients/javascript/package.json ||
    skip "Chromium, OpenSSL, git, Node.js or TypeScript is not available here"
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

# A repository with the files of the working tree, which may differ from the last commit.
git init -q "$WORK/repository"
git --git-dir "$WORK/repository/.git" --work-tree . add clients/javascript
git -C "$WORK/repository" -c user.name=test -c user.email=test@localhost commit -qm package
commit=$(git -C "$WORK/repository" rev-parse HEAD)
check "the package installs from a git URL" installs "$WORK/cloned" "git+file://$WORK/repository#$commit::path:clients/javascript"

check "a strict TypeScript program accepts the package" tsc --noEmit --skipDefaultLibCheck "$WORK"/{copied,packed}/usage.mts
check "the package has the version of the server" test "$archive" = "revgate-$IMAGE_TAG.tgz"

bundles_for_browsers() (
    cd "$WORK/packed" && echo 'export * from "revgate"' | "$MODULES/.bin/esbuild" --bundle --format=esm --platform=browser >bundle.mjs
)
check "a bundler for browsers accepts the package" bundles_for_browsers

export REVGATE NODE_PATH="$MODULES"
examples_run() { timeout 300 node tests/clients/javascript/readme.mjs "$WORK/packed"; }
check "the examples of the README run" examples_run <"$PACKAGE/README.md"
if git show "$LAST_RELEASE:clients/javascript/README.md" >"$WORK/released.md"; then
    check "the examples of the last release run" examples_run <"$WORK/released.md"
else
    skipped "the history lacks the release $LAST_RELEASE: run \`git fetch --unshallow\`"
fi

# run_node_tests NAME FILES...
run_node_tests() {
    timeout 1200 node --test --test-concurrency=1 --test-reporter=tap "${@:2}" >"$WORK/$1.tap" && touch "$WORK/$1.succeeded"
}
# count_node_tests NAME COUNT
count_node_tests() {
    local passed
    cat "$WORK/$1.tap"
    passed=$(sed -nE 's/^# pass ([0-9]+)$/\1/p' "$WORK/$1.tap")
    PASSED=$((PASSED + passed))
    check "$1: node succeeds" test -e "$WORK/$1.succeeded"
    check "$1: all $2 tests pass" test "$passed" = "$2"
}

openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=store -addext subjectAltName=IP:127.0.0.1 \
    -keyout "$WORK/tls.key" -out "$WORK/tls.crt" 2>/dev/null
mapfile -t files < <(find tests/clients/javascript -name '*.test.mjs' ! -name browser.test.mjs | sort)
# The tests mostly wait for TTLs and timeouts, so the three runs overlap.
run_node_tests browser tests/clients/javascript/browser.test.mjs &
run_node_tests plain "${files[@]}" &
TLS_KEY="$WORK/tls.key" NODE_EXTRA_CA_CERTS="$WORK/tls.crt" run_node_tests tls "${files[@]}" &
wait
count_node_tests browser "$BROWSER_TESTS"
count_node_tests plain "$NODE_TESTS"
count_node_tests tls "$NODE_TESTS"
finish
