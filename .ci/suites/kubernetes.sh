#!/usr/bin/env bash
# Follows docs/kubernetes.md with Helm and the control plane of Kubernetes. Pods run as processes in network namespaces.
# Needs root, and micromamba to install Kubernetes.
source "$(dirname "$0")/../lib.sh"

readonly TESTS=13
readonly TOOLS="$PWD/target/ci/kubernetes"
# The PID namespace ends all processes of the tests when the suite ends.
readonly UNSHARE=(unshare --net --mount --pid --kill-child --mount-proc)
PYTEST_SECONDS_MAX=2400

if [ -z "${SUITE_IS_ISOLATED:-}" ]; then
    "${UNSHARE[@]}" true || skip "namespaces are not available here"
    have ip iproute2 && have dnsmasq dnsmasq-base && have busybox busybox && have curl curl && have openssl openssl &&
        python_environment kubernetes --requirement tests/kubernetes/requirements.txt ||
        skip "the Debian or Python packages are not available here"
    [ -x "$TOOLS/bin/helm" ] || micromamba create --quiet --yes --prefix "$TOOLS" --override-channels --channel conda-forge \
        kubernetes-server=1.34.3 kubernetes-client=1.34.3 kubernetes-helm=4.2.0 rclone=1.73.3 ||
        skip "Kubernetes cannot be installed with micromamba here"
    SUITE_IS_ISOLATED=1 PYTHON="$PYTHON" "${UNSHARE[@]}" bash .ci/suites/kubernetes.sh
    exit
fi

export REVGATE PATH="$TOOLS/bin:$PATH" HOME="$WORK" PYTHONPATH="$PWD/tests/docs" no_proxy='*' NO_PROXY='*'
# The tests start their own servers.
PORT=0
run_pytest "$TESTS" tests/kubernetes --basetemp "$WORK/tests" --tb short -o junit_family=xunit1 \
    -W error::pytest.PytestUnhandledThreadExceptionWarning
finish
