#!/usr/bin/env bash
# Runs all tests of etcd3gw, a Python client of etcd's JSON gateway.
source "$(dirname "$0")/../../lib.sh"

readonly VERSION=2.7.0
readonly TESTS=39

have curl curl && python_environment etcd3gw --requirement tests/clients/etcd3gw/requirements.txt || skip "curl or the Python packages are not available here"
sources="$TOOL_DIR/etcd3gw"
if [ ! -d "$sources/etcd3gw-$VERSION" ]; then
    mkdir -p "$sources"
    # Only the source distribution contains the tests.
    "$PYTHON" -m pip download --quiet --disable-pip-version-check --no-deps \
        --no-binary etcd3gw --dest "$sources" "etcd3gw==$VERSION" || skip "the source distribution is not available here"
    tar -xzf "$sources/etcd3gw-$VERSION.tar.gz" -C "$sources"
fi
end_of_setup

start_revgate "$WORK/data"
export TOOZ_TEST_ETCD_PORT=$PORT TOOZ_TEST_HTTP_URL="http://127.0.0.1:$PORT"
run_pytest "$TESTS" --rootdir "$sources/etcd3gw-$VERSION" "$sources/etcd3gw-$VERSION/etcd3gw/tests"
check "revgate stops without an error" stop_revgate
finish
