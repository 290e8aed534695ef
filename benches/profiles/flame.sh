#!/usr/bin/env bash
# Creates flame graphs of revgate in target/tmp/profiles/flame-ROW.svg. Needs perf (Debian: linux-perf). Installs
# inferno to target/ if it is missing.
#
#   benches/run flame            put-64, get and list
#   benches/run flame ROW...     rows from `cargo bench --bench gateway -- --help`
set -euo pipefail
if [[ ${1:-} =~ ^(-h|--help)$ ]]; then exec sed -n '2,/^set /s/^# \?//p' "$0"; fi
cd "$(dirname "$0")/../.."

readonly INFERNO_VERSION=0.12.8
# Minimum width of a frame, in percent. Narrower frames are omitted.
readonly WIDTH_PERCENT_MIN=0.15
readonly tools="$PWD/target/ci/inferno"
readonly profiles="$PWD/target/tmp/profiles"

command -v perf >/dev/null || { echo "perf is missing: install linux-perf" >&2; exit 1; }
if [ ! -x "$tools/bin/inferno-flamegraph" ]; then
    cargo install --quiet --locked --root "$tools" --version "$INFERNO_VERSION" inferno
fi

rows=("$@")
if [ $# -eq 0 ]; then rows=(put-64 get list); fi
rm -rf "$profiles"
cargo bench --locked --bench gateway -- "${rows[@]}" --alone --rounds 1 --seconds 5 --profile "$profiles"
for row in "${rows[@]}"; do
    svg="$profiles/flame-$row.svg"
    perf script -i "$profiles/$row.data" --no-inline 2>/dev/null |
        sed -E 's/^:[0-9]+ /revgate-worker /' | # threads started during the profile, whose names perf does not know
        "$tools/bin/inferno-collapse-perf" |
        "$tools/bin/inferno-flamegraph" --minwidth "$WIDTH_PERCENT_MIN" --title "revgate: $row" --hash >"$svg"
    echo "$svg"
done
