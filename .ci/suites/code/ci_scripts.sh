#!/usr/bin/env bash
# Tests `.ci/run` and lib.sh with sample suites: a run must not pass without checking what it claims to check.
source "$(dirname "$0")/../../lib.sh"

unset REVGATE REVGATE_CI_ARGUMENTS REVGATE_CI_OWN_BUILD REVGATE_CI_JOBS REVGATE_ALLOW_SKIPS REVGATE_CI_SECONDS
export REVGATE_CI_CACHE="$WORK/cache"
readonly COPY="$WORK/repository"
mkdir -p "$COPY/tests/etcd" "$WORK/bin"
cp -r .ci Cargo.toml "$COPY"
cp tests/etcd/go.mod "$COPY/tests/etcd"

# Writes a suite to the folder `code`, where it replaces a real suite of that name.
# suite NAME COMMANDS
suite() { printf 'source .ci/lib.sh\n%s\n' "$2" >"$COPY/.ci/suites/code/$1.sh"; }

# Returns true if a run has the given exit code and last line.
# ends_with STATUS LINE NAMES...
ends_with() {
    local status=0
    "$COPY/.ci/run" "${@:3}" >"$WORK/output" 2>&1 || status=$?
    [ "$status" -eq "$1" ] && [ "$(tail -n 1 "$WORK/output")" = "$2" ] || { sed 's/^/    /' "$WORK/output" && false; }
}

# Like ends_with, for a suite with the given commands. The release build adds one passed check.
# counts STATUS LINE COMMANDS
counts() { suite sample "$3" && ends_with "$1" "$2" sample; }
with_skips() { REVGATE_ALLOW_SKIPS=1 "$@"; }
without_go() { PATH="$WORK/bin:$PATH" "$@"; }
with_short_limit() { REVGATE_CI_SECONDS=2 "$@"; }

# repeats EXPECTED_COMMAND COMMANDS
repeats() { counts 1 "1 passed, 1 failed, 0 skipped" "$2" && tail -n 2 "$WORK/output" | contains -x "repeat: .*${1// /.*}"; }

cleans_up_after_two_signals() {
    counts 1 "1 passed, 1 failed, 0 skipped" "trap 'kill \$\$; clean_up; touch cleaned' EXIT; kill \$\$" && [ -e "$COPY/cleaned" ]
}

# `timeout` gives its command another process group, and the suite cannot clean up before that command has ended.
# cleans_up_after COMMAND STATUS
cleans_up_after() {
    local status=0
    rm -f "$COPY/cleaned"
    suite format "trap 'clean_up; touch cleaned' EXIT; timeout 60 sh -c '$1; exec sleep 60'"
    bash -c 'RUNNER=$$ exec "$0" format' "$COPY/.ci/run" >"$WORK/output" 2>&1 || status=$?
    [ "$status" -eq "$2" ] && [ -e "$COPY/cleaned" ]
}

# Both clones are older than the first build, so their file times do not tell them apart.
clones_run_their_own_programs() {
    local name
    for name in first second; do
        cargo new --quiet --vcs none --name revgate "$WORK/$name" && cp -r .ci "$WORK/$name" &&
            echo "fn main() { println!(\"$name\") }" >"$WORK/$name/src/main.rs" || return 1
    done
    [ "$(for name in first second first; do "$WORK/$name/.ci/cargo" run --quiet; done | xargs)" = "first second first" ]
}

# Prints whether a new clone with this greeting compiles its release, and what the program prints.
release_of_clone() {
    local clone
    clone=$(mktemp -d -p "$WORK")/revgate
    cargo new --quiet --vcs none "$clone" && cp -r .ci "$clone" && mkdir "$clone/.cargo" &&
        echo 'fn main() { println!(include_str!("../greeting")) }' >"$clone/src/main.rs" && printf %s "$1" >"$clone/greeting" &&
        cargo generate-lockfile --quiet --offline --manifest-path "$clone/Cargo.toml" || return 1
    bash "$clone/.ci/suites/code/release.sh" 2>&1 | grep -c Compiling || true
    "$clone/target/release/revgate"
}

only_other_sources_are_compiled() {
    [ "$(for greeting in first first second; do release_of_clone "$greeting"; done | xargs)" = "1 first 0 first 1 second" ]
}

every_suite_has_a_group() {
    diff <(find .ci/suites -type f -name '*.sh' ! -name release.sh ! -name debug.sh -printf '%f\n' | sed 's/\.sh$//' | sort) \
        <(.ci/run --list | sed -nE 's/:long//g; s/^(default|long_\w+): //p' | tr ' ' '\n' | sort -u)
}

every_group_can_start() {
    PYTHONPATH=.ci python3 -c 'import runner; groups = runner.read_groups(); runner.select(list(groups), groups)'
}

# Reads the paths in each suite, because the default run does not start the long ones.
suites_find_their_scripts() {
    local file path status=0
    while read -r file; do
        while read -r path; do
            [ -f "$path" ] || { echo "$file needs $path, which is missing" && status=1; }
        done < <(grep -oP '\(dirname "[$]0"\)\K/[\w./-]+' "$file" | sed "s|^|${file%/*}|"
            grep -oP '^\s*source \K[\w./-]+|(?<![\w/])\.ci/suites/[\w/-]+\.sh' "$file")
    done < <(find .ci/suites -type f -name '*.sh')
    return "$status"
}

suite release 'check build true; finish'
suite debug 'check build true; finish'
ln -s "$(type -P false)" "$WORK/bin/go"
readonly RESULTS='echo test result: ok. 3 passed\; 0 failed'

check "every suite is in the default run or in a long group" every_suite_has_a_group
check "every group names only suites and forms that exist" every_group_can_start
check "every suite finds the scripts that it sources or starts" suites_find_their_scripts
check "results are added up" counts 1 "3 passed, 1 failed, 0 skipped" 'check a true; check b true; check c false; finish'
check "a skip fails" counts 1 "1 passed, 1 failed, 0 skipped" 'skip missing'
check "an allowed skip is counted" with_skips counts 0 "2 passed, 0 failed, 1 skipped" 'check a true; skipped b; finish'
check "a suite without checks fails" counts 1 "1 passed, 1 failed, 0 skipped" finish
check "a suite that ends early fails" counts 1 "1 passed, 1 failed, 0 skipped" 'check a true; exit 0'
suite format 'sleep 600; check a true; finish'
check "a suite that hangs fails" with_short_limit ends_with 1 "0 passed, 1 failed, 0 skipped" format
check "a second signal does not end the clean-up" cleans_up_after_two_signals
check "the time limit reaches a nested timeout" with_short_limit cleans_up_after true 1
check "an interruption reaches a nested timeout" cleans_up_after "kill \$RUNNER" 130
check "a run without etcd fails" without_go ends_with 1 "2 passed, 2 failed, 0 skipped" differential api_on_etcd
check "a suite that is named twice runs once" without_go with_skips ends_with 0 "1 passed, 0 failed, 1 skipped" api_on_etcd api_on_etcd
check "tests that do not compile fail" with_skips counts 1 "1 passed, 1 failed, 0 skipped" 'run_cargo_tests 0 false; finish'
check "too few tests fail" counts 1 "4 passed, 1 failed, 0 skipped" "run_cargo_tests 4 $RESULTS; finish"
check "omitted tests are not counted" counts 0 "3 passed, 0 failed, 0 skipped" \
    "tests() { echo one >>\"\$REVGATE_TEST_OMITTED\"; $RESULTS; }; run_cargo_tests 2 tests; finish"
check "a failure prints its command" repeats '.ci/run sample' 'check a false; finish'
check "a failed test prints its own command" repeats '.ci/run sample -- --exact a::b' \
    'run_cargo_tests 1 echo test a::b ... FAILED; finish'
SAMPLE_SEED=7 check "the command has the seed" repeats 'SAMPLE_SEED=7 .ci/run sample' 'check a false; finish'
suite sample "check a test \"\${ARGUMENTS[1]} \${#ARGUMENTS[@]}\" = 'a or b 2'; finish"
check "a suite gets the further arguments" ends_with 0 "2 passed, 0 failed, 0 skipped" sample -- -k 'a or b'
check "arguments for several suites fail" ends_with 1 "the arguments after -- need one suite, but 2 are selected" sample format -- a
check "arguments without an effect fail" ends_with 1 "the suite format takes no arguments" format -- a
for name in format lint clippy; do suite "$name" 'check a true; finish'; done
printf '#!/bin/sh\necho "flags=\x24RUSTFLAGS directory=\x24CARGO_BUILD_BUILD_DIR"\n' >"$WORK/bin/cargo"
chmod +x "$WORK/bin/cargo"
suite tests "check a test \"\$(PATH=$WORK/bin:\$PATH .ci/cargo test)\" = 'flags=${RUSTFLAGS:-} directory='; finish"
check "quick uses the contributor's own build" ends_with 0 "5 passed, 0 failed, 0 skipped" quick
check "other runs use the build of CI" ends_with 1 "1 passed, 1 failed, 0 skipped" tests
rm "$WORK/bin/cargo"
suite sample 'short_or_long true false | contains true; check a true; finish'
check "a suite has two forms" ends_with 1 "2 passed, 1 failed, 0 skipped" sample sample:long
check "a missing form fails" ends_with 1 "the suite format has only one form; run \`.ci/run format\`" format:long
suite sample 'check a test -e installed; finish'
suite later 'touch installed; end_of_setup; check a true; finish'
check "all installations precede all tests" ends_with 0 "3 passed, 0 failed, 0 skipped" sample later
check "clones that share the cache run their own programs" clones_run_their_own_programs
check "a clone compiles the release only if its sources differ" only_other_sources_are_compiled
check "an unknown name fails" ends_with 1 "no suite or group is called typo; \`.ci/run --list\` shows the names" sample typo
twins=(.ci/suites/{api,code}/later.sh)
cp "$COPY/${twins[1]}" "$COPY/${twins[0]}"
check "two suites of one name fail, even if the run selects neither" ends_with 1 \
    "two suites are called later: ${twins[0]} and ${twins[1]}; rename one of them" sample
rm "$COPY/${twins[1]}"
check "a suite keeps its name in another folder" ends_with 0 "2 passed, 0 failed, 0 skipped" later
suite release 'check build false; finish'
check "no suite tests an old binary after a failed build" ends_with 1 "0 passed, 1 failed, 0 skipped" sample
finish
