#!/usr/bin/env bash
# Kills the store of a real API server, and selects a namespace for its recovery.
# Needs root, and micromamba to install Kubernetes.
source "$(dirname "$0")/../../lib.sh"

# The PID namespace ends all processes of the tests when the suite ends.
readonly UNSHARE=(unshare --net --mount --pid --kill-child --mount-proc)

if [ -z "${SUITE_IS_ISOLATED:-}" ]; then
    "${UNSHARE[@]}" true || skip "namespaces are not available here"
    have ip iproute2 && have curl curl && have openssl openssl &&
        have jq jq && test_environment ||
        skip "the Debian or Python packages are not available here"
    conda_tool kube-apiserver kubernetes-server=1.34.3 && conda_tool kubectl kubernetes-client=1.34.3 ||
        skip "Kubernetes cannot be installed with micromamba here"
    end_of_setup
    SUITE_IS_ISOLATED=1 PYTHON="$PYTHON" "${UNSHARE[@]}" bash .ci/suites/kubernetes/kubernetes.sh
    exit
fi

export REVGATE HOME="$WORK" no_proxy='*' NO_PROXY='*'
# The tests start their own servers.
PORT=0
run_pytest 2 tests/kubernetes --basetemp "$WORK/tests" --tb short
finish
