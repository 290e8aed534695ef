#!/usr/bin/env bash
# Runs etcd's own end-to-end tests, the packages `common` and `e2e`, through a plain link named etcd. tests/etcd/excluded.txt
# lists the exceptions with reasons. The short form runs a test of each area, with one configuration of the cluster.
#   .ci/run etcdctl -- PACKAGE/TEST...             runs only these tests
#   REVGATE="$(.ci/fetch-etcd)" .ci/run etcdctl    runs them against a real etcd
source "$(dirname "$0")/../../lib.sh"

readonly BUILD="$TOOL_DIR/etcd-tests" EXCLUDED=tests/etcd/excluded.txt
readonly SHORT='/Test(Auth(Alarm|Txn|PrefixPerm)|Compact|DefragOnline|Endpoint.*|KV(Put|Get|Delete)|LeaseGrantRevoke|MemberList|Txn.*|Watch'\
'|CtlV3(AuthCertCN|AuthAndWatch|Elect|Lock|MakeMirror|MemberAddAsLearner|Snapshot)|CurlV3(KVBasic|Watch|LeaseGrant|Auth))$'
readonly MODULE=go.etcd.io/etcd/tests/v3
# Each test has its own network, because the ports are fixed, and its own processes, which end with it.
UNSHARE="unshare --net --pid --fork --kill-child --mount-proc"
if [ "$(id -u)" -ne 0 ]; then UNSHARE+=" --map-root-user"; fi

$UNSHARE true && have ip iproute2 || skip "namespaces are not available here"
have curl curl && etcd_tool etcdctl && etcd_tool etcdutl && go_modules tests/etcd || skip "etcd's tools and tests are not available here"
for package in common e2e; do go -C tests/etcd test -c -tags e2e -o "$BUILD/$package.test" "$MODULE/$package"; done
source_of() { go -C "$WORK" mod download -json "$1@$VERSION" | sed -n 's/^\t"Dir": "\(.*\)".*/\1/p'; }
VERSION=$(go -C tests/etcd list -m -f '{{.Version}}' "$MODULE")
REPOSITORY=$(source_of go.etcd.io/etcd/v3) || skip "etcd's sample file is not available here"
end_of_setup

mkdir "$WORK"/{bin,logs,tests}
ln -s "$TOOL_DIR"/bin/etcd{ctl,utl} "$WORK/bin"
ln -s "$(realpath "$REVGATE")" "$WORK/bin/etcd"
ln -s "$(source_of "$MODULE")/fixtures" "$WORK/tests"
ln -s "$REPOSITORY/etcd.conf.yml.sample" "$WORK"
awk '/^[a-z]/ { print $1 }' "$EXCLUDED" >"$WORK/excluded"

# Runs one test in its own process. In a shared process, etcd's tests skip everything after the first failure. Cheap password
# hashes keep the tests within their time limits.
# run_test PACKAGE/TEST
run_test() {
    local package=${1%/*} test=${1#*/} log="$WORK/logs/${1/\//-}" here skip result=FAILED
    here=$(mktemp -d "$WORK/tests/XXX")
    skip=$(sed -n "s|^$package/$test/|^$test\$/|p" "$WORK/excluded" | paste -sd '|')
    # shellcheck disable=SC2086 # UNSHARE is a command line.
    env -i -C "$here" PATH="$PATH" HOME="$here" TMPDIR="$here" EXPECT_DEBUG=TRUE ETCD_BCRYPT_COST=4 $MINIMAL timeout -s KILL 420 \
        $UNSHARE bash -c 'ip link set lo up && "$@"; exit' - "$BUILD/$package.test" -bin-dir="$WORK/bin" -test.v \
        -test.timeout 400s -test.run "^$test\$" -test.skip "$skip" >"$log" 2>&1 </dev/null
    rm -rf "$here"
    if grep -q "^--- PASS: $test " "$log"; then result=ok; fi
    # Go reports a pass even if every subtest was skipped.
    if grep -q '^ \+--- SKIP' "$log" && ! grep -q '^ \+--- PASS' "$log"; then result=FAILED; fi
    if [ "$result" != ok ]; then grep -E '^ *(--- FAIL|--- SKIP|panic:|.*Error:)' "$log" | cut -c 1-400 | head -n 20; fi
    echo "$result: $1, $SECONDS s"
}
MINIMAL=$(short_or_long E2E_TEST_MINIMAL=true '')
export -f run_test
export BUILD WORK UNSHARE MINIMAL

for package in e2e common; do "$BUILD/$package.test" -test.list . | sed -n "s|^Test|$package/&|p"; done >"$WORK/all"
if has_arguments; then
    printf '%s\n' "${ARGUMENTS[@]}" >"$WORK/selected"
else
    grep -vxEf <(grep -v '/.*/' "$WORK/excluded") "$WORK/all" | grep -E "$(short_or_long "$SHORT" .)" >"$WORK/selected"
fi
# The tests mostly wait, so several run at a time. Those that measure delays under load need the machine for themselves.
run_tests() { xargs -r -P "$1" -I{} bash -c 'run_test {}'; }
{
    sed '/WatchDelay/d' "$WORK/selected" | run_tests "$(short_or_long 2 4)"
    sed '/WatchDelay/!d' "$WORK/selected" | run_tests 1
} | tee "$WORK/results"
while read -r test; do print_repeat_of "$test"; done < <(sed -nE 's/^FAILED: ([^,]*),.*/\1/p' "$WORK/results")
for class in intended internals; do
    echo "left out as $class: $(grep -cxEf <(awk -v class="$class:" '$2 == class { print $1 }' "$EXCLUDED") "$WORK/all") whole tests"
done
PASSED=$(grep -c '^ok: ' "$WORK/results" || true)
FAILED=$(grep -c '^FAILED: ' "$WORK/results" || true)
check "all tests ran" test "$((PASSED + FAILED))" -eq "$(wc -l <"$WORK/selected")"
finish
