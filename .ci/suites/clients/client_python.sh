#!/usr/bin/env bash
# Installs the Python client outside the checkout, and tests it with real members and faults.
source "$(dirname "$0")/../../lib.sh"

readonly TESTS=97

python_environment client --requirement tests/clients/python/requirements.txt || skip "the Python packages are not available here"
have openssl openssl && unpacked_packages proxies nginx haproxy liblua5.3-0 libopentracing-c-wrapper0 libopentracing1 ||
    skip "openssl or nginx is not available here"
end_of_setup

check "pip installs the client" "$PYTHON" -m pip install --quiet --disable-pip-version-check --no-index --no-build-isolation \
    --target "$WORK/packages" clients/python/
export REVGATE PORT=0 PATH="$TOOL_DIR/proxies/usr/sbin:$PATH"
PYTHONPATH+=":$WORK/packages"
# Most tests wait for a TTL, so they run side by side.
run_pytest "$TESTS" tests/clients/python --numprocesses 4 --basetemp "$WORK/tests" --tb short
finish
