#!/usr/bin/env bash
# Installs Consul, NATS, Valkey and the load generators, and runs compare.py with the given arguments.
# Needs the PYTHONPATH that benches/run sets.
set -euo pipefail
script=$(realpath "$(dirname "$0")/compare.py")
if [[ ${1:-} =~ ^(-h|--help)$ ]]; then exec python3 -B "$script" --help; fi
pushd "$(dirname "$0")/../.." >/dev/null
source .ci/tools.sh

have wrk wrk && have cc gcc libc6-dev && conda_tool consul consul=1.7.3 && conda_tool valkey-server valkey-server=9.1 &&
    go_modules benches/peers/peerload && go_program benches/peers/peerload . peerload &&
    go_program benches/peers/peerload github.com/nats-io/nats-server/v2 nats-server ||
    { echo "benches/run peers: failed to install the other stores: run as root on Debian, with micromamba installed" >&2 && exit 1; }
popd >/dev/null
PATH="$TOOL_DIR/bin:$PATH" exec python3 -B "$script" "$@"
