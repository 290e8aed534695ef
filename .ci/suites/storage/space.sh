#!/usr/bin/env bash
# Tests `--compact-before-full` at the quota, on small volumes and under memory limits, and members whose volumes are late.
# Mounts the volumes in a separate namespace. SPACE_SCENARIOS runs only the scenarios whose name contains one of its words.
source "$(dirname "$0")/../../lib.sh"

python_environment space --requirement tests/kit/requirements.txt || skip "pytest is not available here"
end_of_setup
export REVGATE PYTHON

# Files in a tmpfs would count as memory of the member that writes them.
if [ "$(stat --file-system --format %T "$WORK")" = tmpfs ]; then export TMPDIR=/var/tmp; fi

namespace=(unshare --user --map-root-user --mount)
omitted=()
if ! "${namespace[@]}" true 2>/dev/null; then
    skipped "space: file systems cannot be mounted here"
    namespace=()
    omitted+=(--ignore tests/space/test_volumes.py)
fi
if ! "$PYTHON" tests/kit/cgroup.py; then
    skipped "space: no memory cgroup can be created here"
    omitted+=(--ignore tests/space/test_memory.py)
fi

check "the scenarios pass" "${namespace[@]}" bash -c "$(declare -f run_scenarios print_repeat); run_scenarios \"\$@\"" "$0" \
    SPACE_SCENARIOS "" tests/space --numprocesses 2 "${omitted[@]}"
finish
