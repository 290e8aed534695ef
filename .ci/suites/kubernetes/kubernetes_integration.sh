#!/usr/bin/env bash
# Runs integration tests of Kubernetes, each with a new store. If a test fails with revgate, it runs again with etcd.
# The failure counts only if the test passes with etcd.
#   .ci/suites/kubernetes/kubernetes_integration.sh PACKAGE[/PATTERN]...    runs only these tests
source "$(dirname "$0")/../../lib.sh"
source tests/control_plane/build.sh

ETCD_BINARY=$(.ci/fetch-etcd)
unshare --net true || skip "network namespaces are not available here"
mkdir -p "$KUBE_OUTPUT/logs" "$WORK/revgate" "$WORK/etcd"
# Some tests start further stores with the program `etcd` from PATH.
printf '#!/bin/sh\nexec "%s" serve "$@"\n' "$REVGATE" >"$WORK/revgate/etcd"
chmod +x "$WORK/revgate/etcd"
ln -s "$ETCD_BINARY" "$WORK/etcd/etcd"

# Starts `etcd` from PATH, and runs one test. Needs its own network namespace.
# test_with_store TEST
test_with_store() {
    export TMPDIR KUBE_INTEGRATION_ETCD_URL=http://127.0.0.1:2379 no_proxy='*'
    TMPDIR=$(mktemp -d -p "$WORK")
    # kube-apiserver derives its own address from the default route.
    ip address add 192.0.2.1/24 dev lo && ip route add default via 192.0.2.2 dev lo
    etcd --data-dir "$TMPDIR/store" --log-level warn --quota-backend-bytes 8589934592 &
    trap "kill -KILL $!; rm -rf '$TMPDIR'" EXIT
    until curl -fs "$KUBE_INTEGRATION_ETCD_URL/readyz"; do kill -0 $! && sleep 0.05 || return; done
    cd "$TEST_DIR" && "$TEST_PROGRAM" -test.v -test.timeout 20m -test.run "^$1\$"
}

# Prints the result of a test, and keeps its output.
# run_test TEST
run_test() {
    local test=$1 name result=ok
    name="${TEST_DIR##*/}-$test"
    passes_with() { PATH="$WORK/$1:$PATH" isolated bash -c "test_with_store $test" >"$KUBE_OUTPUT/logs/$name-$1.log" 2>&1; }
    if ! passes_with revgate; then
        if passes_with etcd; then result=FAILED; else result="fails with etcd too"; fi
    elif ! grep -aq -- "--- PASS: $test " "$KUBE_OUTPUT/logs/$name-revgate.log"; then
        result="skips itself"
    fi
    echo "$result: $name, $SECONDS s"
}
export -f run_test test_with_store isolated
export KUBE_OUTPUT WORK TEST_DIR TEST_PROGRAM

# The tests read fixtures from the source tree of Kubernetes. Its Go module lacks the directory `staging`.
kube_go mod download k8s.io/kubernetes k8s.io/api
mkdir -p "$WORK/tree/staging/src/k8s.io"
cp -rs --no-preserve=mode "$(kube_go list -m -f '{{.Dir}}' k8s.io/kubernetes)/." "$WORK/tree"
ln -s "$(kube_go list -m -f '{{.Dir}}' k8s.io/api)" "$WORK/tree/staging/src/k8s.io/api"

[ $# -gt 0 ] || set -- etcd namespace garbagecollector apimachinery
for selection in "$@"; do
    IFS=/ read -r package pattern <<<"$selection"
    build_tests "k8s.io/kubernetes/test/integration/$package"
    TEST_DIR="$WORK/tree/test/integration/$package"
    PATH="$WORK/revgate:$PATH" "$TEST_PROGRAM" -test.list "${pattern:-.}" 2>/dev/null | grep ^Test |
        xargs -P "$(nproc)" -I{} bash -c 'run_test {}' | tee -a "$WORK/results"
done
cut -d : -f 1 "$WORK/results" | sort | uniq -c
PASSED=$(grep -c '^ok: ' "$WORK/results" || true)
FAILED=$(grep -c '^FAILED: ' "$WORK/results" || true)
check "most tests pass, see $KUBE_OUTPUT/logs" test "$((PASSED * 2))" -gt "$(wc -l <"$WORK/results")"
finish
