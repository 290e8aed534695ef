#!/usr/bin/env bash
# Runs gRPC's interop client against `grpc.testing.TestService`. The test src/api/tests/interop.rs serves it with
# revgate's connections, limits and gRPC code.
source "$(dirname "$0")/../../lib.sh"

readonly CLIENT="$TOOL_DIR/bin/grpc-interop-client"
readonly CASE_SECONDS_MAX=30

go_modules tests/interop/grpc || skip "gRPC's client is not available here"
go_program tests/interop/grpc google.golang.org/grpc/interop/client grpc-interop-client
end_of_setup

# Cases that do not apply, with reasons.
cat >"$WORK/left-out" <<'END'
compute_engine_creds                credentials of Google Cloud
service_account_creds               credentials of Google Cloud
jwt_token_creds                     credentials of Google Cloud
per_rpc_creds                       credentials of Google Cloud
oauth2_auth_token                   credentials of Google Cloud
google_default_credentials          credentials of Google Cloud
compute_engine_channel_credentials  credentials of Google Cloud
orca_per_rpc                        load reports for balancers, which etcd does not send
orca_oob                            load reports for balancers, which etcd does not send
END
sed 's/^/left out: /' "$WORK/left-out"
cut -d ' ' -f 1 "$WORK/left-out" >"$WORK/left-out-names"
# The help text lists all cases except rpc_soak and channel_soak.
{
    "$CLIENT" -help 2>&1 | sed -nE 's/^[[:space:]]+([a-z0-9_]+) ?: .*/\1/p'
    printf '%s\n' rpc_soak channel_soak
} | grep -vxFf "$WORK/left-out-names" >"$WORK/cases"

mkfifo "$WORK/stdin"
: >"$WORK/server.log"
.ci/cargo test --quiet --locked --lib -- --ignored --exact --nocapture api::tests::interop::serve_until_stdin_closes \
    <"$WORK/stdin" >"$WORK/server.log" 2>&1 &
SERVER_PID=$!
exec 3>"$WORK/stdin"
# Another suite can hold the lock of cargo for minutes.
while kill -0 "$SERVER_PID"; do
    PORT=$(sed -nE 's/^port ([0-9]+)$/\1/p' "$WORK/server.log")
    if [ -n "$PORT" ]; then break; fi
    sleep 0.1
done

# Prints the messages of the client only if the case fails.
run_case() {
    timeout "$CASE_SECONDS_MAX" "$CLIENT" -server_host 127.0.0.1 -server_port "$PORT" -test_case "$1" >"$WORK/said" 2>&1 ||
        { tail -n 20 "$WORK/said" && false; }
}
while read -r case; do check "$case" run_case "$case"; done <"$WORK/cases"
check "the client has at least 17 cases" test "$(wc -l <"$WORK/cases")" -ge 17

exec 3>&-
check "the server stops" wait "$SERVER_PID"
SERVER_PID=
finish
