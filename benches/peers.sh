#!/usr/bin/env bash
# Installs Consul, NATS, Valkey and the load generators, and runs peers.py with the given arguments.
set -euo pipefail
script=$(realpath "$(dirname "$0")/peers.py")
pushd "$(dirname "$0")/.." >/dev/null
source .ci/tools.sh

have wrk wrk && have cc gcc libc6-dev && conda_tool consul consul=1.7.3 && conda_tool valkey-server valkey-server=9.1 &&
    go_modules benches/peerload && go_program benches/peerload . peerload &&
    go_program benches/peerload github.com/nats-io/nats-server/v2 nats-server ||
    { echo "$0: failed to install the other stores: run as root on Debian, with micromamba installed" >&2 && exit 1; }
popd >/dev/null
PATH="$TOOL_DIR/bin:$PATH" exec python3 -B "$script" "$@"
