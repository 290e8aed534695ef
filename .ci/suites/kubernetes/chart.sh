#!/usr/bin/env bash
# Tests the Helm chart: renders it with Helm, validates the objects against the schemas of Kubernetes, and runs the
# containers as processes. Both forms run all tests.
source "$(dirname "$0")/../../lib.sh"

readonly TESTS=296
readonly WORKERS=(--numprocesses 2 --dist loadfile --max-worker-restart 0)

have curl curl && have openssl openssl && test_environment || skip "curl, openssl or the Python packages are not available here"
conda_tool helm kubernetes-helm=4.2.0 || skip "Helm is not available here"
conda_tool minio minio-server=2025.01.20 || skip "MinIO is not available here"
have promtool prometheus || skipped "chart: promtool is not available here, so the rendered rules were not tested"
end_of_setup

export REVGATE
# The tests start their own servers.
PORT=0
if command -v promtool >/dev/null; then
    run_pytest "$TESTS" "${WORKERS[@]}" tests/chart
else
    run_pytest "$((TESTS - 1))" "${WORKERS[@]}" tests/chart --deselect chart/test_rendered.py::test_rules_select_only_this_release
fi
finish
