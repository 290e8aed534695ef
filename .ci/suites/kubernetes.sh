#!/usr/bin/env bash
# Follows docs/kubernetes.md with Helm and the control plane of Kubernetes. Pods run as processes in network namespaces.
# The short form kills the store of the API server, selects a namespace for its recovery, and installs the chart once.
# Needs root, and micromamba to install Kubernetes.
source "$(dirname "$0")/../lib.sh"

# The PID namespace ends all processes of the tests when the suite ends.
readonly UNSHARE=(unshare --net --mount --pid --kill-child --mount-proc)
PYTEST_SECONDS_MAX=2400

if [ -z "${SUITE_IS_ISOLATED:-}" ]; then
    "${UNSHARE[@]}" true || skip "namespaces are not available here"
    have ip iproute2 && have dnsmasq dnsmasq-base && have busybox busybox && have curl curl && have openssl openssl &&
        have jq jq && python_environment kubernetes --requirement tests/kubernetes/requirements.txt ||
        skip "the Debian or Python packages are not available here"
    conda_tool kube-apiserver kubernetes-server=1.34.3 && conda_tool kubectl kubernetes-client=1.34.3 &&
        conda_tool helm kubernetes-helm=4.2.0 && conda_tool rclone rclone=1.73.3 ||
        skip "Kubernetes cannot be installed with micromamba here"
    end_of_setup
    SUITE_IS_ISOLATED=1 PYTHON="$PYTHON" "${UNSHARE[@]}" bash .ci/suites/kubernetes.sh
    exit
fi

export REVGATE HOME="$WORK" PYTHONPATH="$PWD/tests/docs" no_proxy='*' NO_PROXY='*'
# The tests start their own servers.
PORT=0
if [ -n "${REVGATE_CI_LONG:-}" ]; then
    tests=16 selection=(tests/kubernetes)
else
    tests=3 selection=(tests/kubernetes/test_{api_server.py,namespace_selection.py,operations.py::test_installs_a_cluster_that_replicates})
fi
run_pytest "$tests" "${selection[@]}" --basetemp "$WORK/tests" --tb short -o junit_family=xunit1 \
    -W error::pytest.PytestUnhandledThreadExceptionWarning
finish
