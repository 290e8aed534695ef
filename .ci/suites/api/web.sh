#!/usr/bin/env bash
# Tests what HTTP clients and browsers get, directly and behind nginx and haproxy. The long form has 300 faults instead of one
# of each kind, and waits for idle timeouts and for a real Prometheus. WEB_SEED selects the faults.
# It also runs the README and the tutorial as written.
source "$(dirname "$0")/../../lib.sh"

readonly PROXIES="$TOOL_DIR/proxies"
export PYTEST_SECONDS_MAX=3600

have chromium chromium && have curl curl && node_packages web tests/web/package.json &&
    unpacked_packages proxies nginx haproxy liblua5.3-0 libopentracing-c-wrapper0 libopentracing1 &&
    test_environment ||
    skip "Chromium, the proxies or the generators are not available here"
have openssl openssl && ETCD=$(.ci/fetch-etcd) && etcd_tool etcdctl && etcd_tool etcdutl || skip "etcd is not available here"
selection=(54 tests/web)
if [ -n "${REVGATE_CI_LONG:-}" ]; then
    conda_tool prometheus prometheus=2.34.0 || skip "Prometheus is not available here"
    selection=(56 tests/web/test_*.py tests/web/slow.py --capture no)
fi
end_of_setup

PATH="$PROXIES/usr/sbin:$(dirname "$PYTHON"):$TOOL_DIR/web/node_modules/.bin:$TOOL_DIR/bin:$PATH"
export REVGATE ETCD PORT=0
run_pytest "${selection[@]}" --basetemp "$WORK/tests" --tb short
finish
