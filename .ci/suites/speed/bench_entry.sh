#!/usr/bin/env bash
# Tests `benches/run`, and that each benchmark starts. Builds and measures nothing: a script takes the place of cargo.
source "$(dirname "$0")/../../lib.sh"

have python3 python3 || skip "python3 is not available here"

# The entry must set the search path of Python itself, and work in any directory.
unset PYTHONPATH
readonly ROOT=$PWD HINT="\`benches/run --list\` shows the names"
mkdir "$WORK/bin" "$WORK/empty"
cat >"$WORK/bin/cargo" <<'SH'
#!/bin/sh
printf '%s|' "$(pwd -P)" "$@"
exit 7
SH
chmod +x "$WORK/bin/cargo"
PATH="$WORK/bin:$PATH"
python=$(python3 -c 'import sys; print(sys.executable)')

# Returns true if a command has the given exit code, and prints the given text.
# prints STATUS TEXT COMMAND...
prints() {
    local status=0
    env -C "$WORK" "${@:3}" >"$WORK/output" 2>&1 || status=$?
    [ "$status" -eq "$1" ] && grep -qF -- "$2" "$WORK/output" || { sed 's/^/    /' "$WORK/output" && false; }
}
entry_prints() { prints "$1" "$2" "$ROOT/benches/run" "${@:3}"; }

# Other scripts start the two that this function leaves out.
entry_names_every_script() {
    diff <(cd benches && grep -rlE --include='*.py' --include='*.sh' '^(#!|if __name__)' -- * |
        grep -vx -e peers/compare.py -e features/clients_python.py | sort) \
        <(grep -oP 'Benchmark\("\K[\w/]+\.(py|sh)' benches/run | sort)
}

pages_use_known_names() { ! grep -ohP 'benches/run \K[a-z]\w*' benches/*.md | grep -vxFf "$WORK/names"; }

benches/run --list | cut -d ' ' -f 1 >"$WORK/names"
check "the entry has a help" entry_prints 0 "usage: benches/run NAME" --help
check "an unknown name fails" entry_prints 1 "no benchmark is called typo; $HINT" typo --help
check "a missing name fails" entry_prints 1 "the name of a benchmark is missing; $HINT"
check "every script has a name" entry_names_every_script
check "the pages use only these names" pages_use_known_names
for name in $(grep -vx gateway "$WORK/names" | xargs); do
    check "$name starts, and shows its help" entry_prints 0 "benches/run $name" "$name" --help
done
check "a script gets its arguments, and sets the exit code" entry_prints 2 "unknown steps: a b" usage revgate "a b"
check "cargo gets the arguments of gateway, and sets the exit code" \
    entry_prints 7 "$(pwd -P)|bench|--locked|--bench|gateway|--|--list|a b|" gateway --list "a b"
check "a missing cargo is named" prints 1 "failed to start cargo" PATH="$WORK/empty" "$python" "$ROOT/benches/run" gateway
check "the script that gateway starts needs no entry" \
    prints 0 "usage: benches/run grpc" python3 "$ROOT/$(grep -oP 'join\("\Kbenches/[^"]+\.py' benches/gateway/grpc.rs)" --help
finish
