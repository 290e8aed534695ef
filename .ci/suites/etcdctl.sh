#!/usr/bin/env bash
# Runs end-to-end tests of etcd, which use etcdctl and curl: the package `common`, and the tests TestCtlV3* and TestCurl* of the
# package `e2e`. tests/etcd/left-out lists the exceptions with reasons. The short form runs a test of each area.
#   .ci/suites/etcdctl.sh PACKAGE/TEST...                             runs only these tests
#   ORIGINAL=1 ETCD_BINARY="$(.ci/fetch-etcd)" .ci/suites/etcdctl.sh  runs them against a real etcd
source "$(dirname "$0")/../lib.sh"

readonly BUILD="$TOOL_DIR/etcd-tests"
readonly SHORT='/Test(Alarm|Auth(Txn|PrefixPerm)|Compact|DefragOnline|Endpoint.*|KV(Put|Get|Delete)|LeaseGrantRevoke|MemberList|Txn.*|Watch'\
'|CtlV3(AuthCertCN|AuthAndWatch|Elect|Lock|MakeMirror|MemberAddAsLearner|Snapshot)|CurlV3(KVBasic|Watch|LeaseGrant|Auth))$'
readonly MODULE=go.etcd.io/etcd/tests/v3

have curl curl && etcd_tool etcdctl && etcd_tool etcdutl && go_modules tests/etcd || skip "etcd's tools and tests are not available here"
for package in common e2e; do go -C tests/etcd test -c -tags e2e -o "$BUILD/$package.test" "$MODULE/$package"; done
end_of_setup
SOURCE=$(cd tests/etcd && go list -m -f '{{.Dir}}' "$MODULE")

# Directory of the programs that the tests start. Cheap password hashes keep the tests within their time limits.
mkdir "$WORK/bin" "$WORK/logs"
ln -s "$TOOL_DIR"/bin/etcd{ctl,utl} "$WORK/bin"
if [ -n "$ORIGINAL" ]; then
    printf '#!/bin/sh\nexec "%s" --bcrypt-cost=4 "$@"\n' "$ETCD_BINARY" >"$WORK/bin/etcd"
    chmod +x "$WORK/bin/etcd"
else
    ln -s "$PWD/tests/etcd/revgate-as-etcd" "$WORK/bin/etcd"
    ln -s "$(realpath "$REVGATE")" "$WORK/bin/revgate"
fi

# Patterns of the tests and subtests to skip.
LEFT_OUT=$(sed -nE 's/^(Test[^ ]*) .*/^\1/p' tests/etcd/left-out)
SKIP=$(paste -sd '|' <<<"$LEFT_OUT")

# Runs one test in its own process. In a shared process, etcd's tests skip everything after the first failure.
# run_test PACKAGE/TEST
run_test() {
    local package=${1%/*} test=${1#*/} log status=0 result=ok
    log="$WORK/logs/$package-$test"
    (cd "$SOURCE/$package" && TMPDIR="$WORK" E2E_TEST_MINIMAL=true isolated "$BUILD/$package.test" -test.v \
        -test.timeout 150s -test.run "^$test\$" -test.skip "$SKIP" -bin-dir="$WORK/bin") >"$log" 2>&1 || status=$?
    if [ "$status" -ne 0 ] || ! grep -q "^--- PASS: $test " "$log"; then
        result=FAILED
        grep -E '^ *(--- FAIL|--- SKIP: [^/]* |panic:|.*Error:)' "$log" | cut -c 1-400 | head -n 20
    fi
    echo "$result: $1, $(sed -nE 's/^--- [A-Z]+: .*\((.*)s\)$/\1/p' "$log") s"
}
export -f run_test isolated
export BUILD SOURCE WORK SKIP

if [ -n "${REVGATE_CI_TEST:-}" ]; then set -- "$REVGATE_CI_TEST"; fi
if [ $# -gt 0 ]; then
    printf '%s\n' "$@" >"$WORK/tests"
else
    {
        "$BUILD/common.test" -test.list ^Test | sed 's|^Test|common/&|'
        "$BUILD/e2e.test" -test.list '^Test(CtlV3|Curl)' | sed 's|^Test|e2e/&|'
    } | grep -vE "$(grep -v / <<<"$LEFT_OUT" | sed 's|^^|/|')" | grep -E "$(short_or_long "$SHORT" .)" >"$WORK/tests"
fi
# The tests mostly wait, so two run at a time. They use the same ports, so this requires a separate network for
# each test.
jobs=1
if unshare --net true 2>/dev/null; then jobs=2; fi
xargs -P "$jobs" -I{} bash -c 'run_test {}' <"$WORK/tests" | tee "$WORK/results"
while read -r test; do print_repeat "REVGATE_CI_TEST=$test"; done < <(sed -nE 's/^FAILED: ([^,]*),.*/\1/p' "$WORK/results")
PASSED=$(grep -c '^ok: ' "$WORK/results" || true)
FAILED=$(grep -c '^FAILED: ' "$WORK/results" || true)
check "all tests ran" test "$((PASSED + FAILED))" -eq "$(wc -l <"$WORK/tests")"
finish
