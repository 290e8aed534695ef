#!/usr/bin/env bash
# Installs the Python client outside the checkout in each documented way, and tests it with real members and faults, also over TLS.
source "$(dirname "$0")/../../lib.sh"

readonly TESTS=173

python_environment client --requirement tests/clients/python/requirements.txt && client_wheels ||
    skip "the Python packages are not available here"
have git git && have curl curl && have openssl openssl &&
    unpacked_packages proxies nginx haproxy liblua5.3-0 libopentracing-c-wrapper0 libopentracing1 ||
    skip "git, curl, openssl or nginx is not available here"
git cat-file -e "$LAST_RELEASE" || skip "the history lacks the last release: run \`git fetch --unshallow\`"
end_of_setup

pip() { "$PYTHON" -m pip --quiet --disable-pip-version-check "$@" --no-index --find-links "$WHEELS"; }

# True if the examples in the README of the last release run in a new environment that has only SOURCE.
# runs_released_examples NAME SOURCE
runs_released_examples() {
    local interpreter="$WORK/$1/bin/python" example
    "$PYTHON" -m venv --without-pip "$WORK/$1" && pip --python "$interpreter" install --no-compile "$2" || return 1
    for example in "$WORK"/example-*.py; do "$interpreter" -I "$example" || return 1; done
}

start_revgate "$WORK/data"
git show "$LAST_RELEASE:clients/python/README.md" | sed "s/localhost:2379/localhost:$PORT/" |
    awk -v to="$WORK/example-" '/^```$/ { file = "" } file { print >file } /^```python$/ { file = to NR ".py" }'
# The repository has the client as it is now, with changes that are not committed yet.
git init --quiet "$WORK/repository" && cp -r clients "$WORK/repository" && git -C "$WORK/repository" add . &&
    git -C "$WORK/repository" -c user.name=test -c user.email=test@example.com commit --quiet --message test
pip wheel --no-deps --wheel-dir "$WORK" clients/python/
check "the client installs from a wheel" runs_released_examples wheel "$WORK"/revgate-*.whl
check "the client installs from a git URL" runs_released_examples git "git+file://$WORK/repository#subdirectory=clients/python"
check "revgate stops without an error" stop_revgate

check "the client installs from its directory" pip install --no-deps --target "$WORK/packages" clients/python/
export REVGATE PORT=0 PATH="$TOOL_DIR/proxies/usr/sbin:$PATH"
PYTHONPATH+=":$WORK/packages"
# Most tests wait for a TTL, so they run side by side.
options=(--numprocesses 6 --basetemp "$WORK/tests" --tb short)
# A wait for an event that never comes ends with the stacks of all threads.
options+=(-o faulthandler_timeout=300 -o faulthandler_exit_on_timeout=true)
run_pytest "$TESTS" tests/clients/python "${options[@]}"
CLIENT_TLS=1 run_pytest "$TESTS" tests/clients/python "${options[@]}"
finish
