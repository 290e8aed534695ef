#!/usr/bin/env bash
# Runs the recipes in docs/recipes.md. curl imitates the OpenTelemetry Collector and External Secrets.
source "$(dirname "$0")/../../lib.sh"

have curl curl && test_environment || skip "curl or python3 with PyYAML is not available here"
PATH="$(dirname "$PYTHON"):$PATH"

PROGRAM_PID=
stop_program() {
    [ -z "$PROGRAM_PID" ] || kill "$PROGRAM_PID" 2>/dev/null || true
    wait "$PROGRAM_PID" 2>/dev/null || true
    PROGRAM_PID=
}
trap 'stop_program; clean_up' EXIT

# Prints a code block of the page, with the port of the running server.
# recipe HEADING LANGUAGE [INDEX]
recipe() { python3 tests/docs/block.py docs/recipes.md "$@" | sed "s/localhost:2379/127.0.0.1:$PORT/g"; }
# Retries a command until it succeeds, for up to 60 s.
eventually() {
    local tries
    for tries in $(seq 600); do
        if "$@"; then return 0; fi
        sleep 0.1
    done
    echo "gave up after $tries tries: $*"
    return 1
}
request() { curl -fsS --max-time 60 "$@"; }
returns() { [ "$(request "$2")" = "$1" ]; }

# Prometheus finds a target that registers itself.
finds_target() { request "http://127.0.0.1:$PROMETHEUS_PORT/api/v1/targets" 2>/dev/null | contains '"__address__":"10.0.0.7:9100"'; }
prometheus_recipe() {
    bash -euc "$(recipe Prometheus sh)" || return 1
    recipe Prometheus yaml | sed 's/^    http_sd_configs:/&\n    # The first refresh is immediate./' >"$WORK/prometheus.yml"
    prometheus --config.file="$WORK/prometheus.yml" --storage.tsdb.path="$WORK/prometheus" \
        --web.listen-address="127.0.0.1:$PROMETHEUS_PORT" >"$WORK/prometheus.log" 2>&1 &
    PROGRAM_PID=$!
    eventually finds_target || { tail "$WORK/prometheus.log" && return 1; }
}

# The collector reads its configuration with one GET request, and expects status 200.
collector_recipe() {
    local put url
    printf 'receivers:\n  otlp:\n' >"$WORK/collector.yaml"
    put=$(recipe OpenTelemetry sh | sed -n 1p)
    url=$(recipe OpenTelemetry sh | sed -n 's/^otelcol --config=//p')
    (cd "$WORK" && bash -euc "$put") && [ -n "$url" ] && request "$url" | cmp - "$WORK/collector.yaml"
}

# Terraform stores its state, respects the lock of another run, and continues after it is released.
terraform_recipe() {
    local lock
    mkdir "$WORK/terraform"
    recipe Terraform hcl >"$WORK/terraform/backend.tf"
    echo 'resource "terraform_data" "app" { input = "one" }' >"$WORK/terraform/main.tf"
    export TF_CLI_CONFIG_FILE=/dev/null CHECKPOINT_DISABLE=1 TF_IN_AUTOMATION=1
    lock=$(recipe Terraform hcl | sed -nE 's/.*unlock_address *= "(.*)"/\1/p')
    (
        cd "$WORK/terraform"
        terraform init -no-color && terraform apply -no-color -auto-approve &&
            request "http://127.0.0.1:$PORT/kv/terraform/app" | contains '"input": *{' || exit 1
        request -X PUT -d '{"ID":"1234","Who":"another run","Created":"2026-01-01T00:00:00Z"}' "$lock" || exit 1
        sed -i s/one/two/ main.tf
        if terraform apply -no-color -auto-approve >locked.log 2>&1; then exit 1; fi
        cat locked.log
        request "${lock/lock/kv}/?as=values" | contains '"Who":"another run"' || exit 1
        grep -q 'already locked: ID=1234' locked.log && terraform force-unlock -no-color -force 1234 &&
            terraform apply -no-color -auto-approve && terraform state pull | contains '"two"'
    )
}

# The operator replaces the template in the URL, and uses the response as the secret.
secrets_recipe() {
    local key url folder
    recipe "External Secrets" yaml >"$WORK/secrets.yaml"
    read -r url key <<<"$(python3 - "$WORK/secrets.yaml" <<'PY'
import sys
import yaml
store, secret = yaml.safe_load_all(open(sys.argv[1]))
url = store["spec"]["provider"]["webhook"]["url"]
print(url.replace("{{ .remoteRef.key }}", "KEY"), secret["spec"]["data"][0]["remoteRef"]["key"])
PY
    )"
    folder="http://127.0.0.1:$PORT/kv?as=map&prefix=secrets/database/"
    request -X PUT -d 'x y' "http://127.0.0.1:$PORT/kv/$key" >/dev/null && returns 'x y' "${url/KEY/$key}" &&
        returns '{"password":"x y"}' "$folder" && grep -qF '/kv?as=map&prefix={{ .remoteRef.key }}' docs/recipes.md
}

# Open Policy Agent requests a bundle with `If-None-Match`, and waits for the next version. It requires the header
# `Content-Type` even in a 304 response.
decides() { request "http://127.0.0.1:$OPA_PORT/v1/data/app/version" 2>/dev/null | contains "\"result\":$1"; }
publish_bundle() {
    local commands
    commands=$(recipe "Open Policy Agent" sh)
    mkdir -p "$WORK/policies"
    printf 'package app\n\nversion := %s\n' "$1" >"$WORK/policies/app.rego"
    (cd "$WORK" && PATH="$(dirname "$OPA"):$PATH" bash -euc "$commands")
}
opa_recipe() {
    publish_bundle 1 || return 1
    recipe "Open Policy Agent" yaml >"$WORK/opa.yaml"
    "$OPA" run --server --addr "127.0.0.1:$OPA_PORT" --config-file "$WORK/opa.yaml" >"$WORK/opa.log" 2>&1 &
    PROGRAM_PID=$!
    eventually decides 1 && publish_bundle 2 && eventually decides 2 || { tail "$WORK/opa.log" | cut -c1-300 && return 1; }
}
opa_requests() {
    local url type='content-type: application/vnd.openpolicyagent.bundles' tag
    url="http://127.0.0.1:$PORT/$(recipe "Open Policy Agent" yaml | sed -n 's/ *resource: //p')"
    request -X PUT --data-binary 'bundle' "http://127.0.0.1:$PORT/kv/bundle.tar.gz" >/dev/null
    request -i -H 'Prefer: modes=snapshot,delta;wait=1' "$url" | tr -d '\r' >"$WORK/bundle" && grep -qix "$type" "$WORK/bundle" || return 1
    tag=$(sed -n 's/^etag: //Ip' "$WORK/bundle")
    request -i -H "If-None-Match: $tag" -H 'Prefer: modes=snapshot,delta;wait=1' "$url" | tr -d '\r' >"$WORK/bundle"
    cat "$WORK/bundle"
    grep -q '^HTTP/1.1 304' "$WORK/bundle" && grep -qix "$type" "$WORK/bundle"
}

# The job runs only while no other machine holds the lock. Here, the first job starts the second one.
cron_recipe() (
    local job
    job=$(recipe cron crontab | cut -d ' ' -f 6- | sed 's/ -- .*/ --/')
    export PATH="$(dirname "$REVGATE"):$PATH" REVGATE_ENDPOINT="http://127.0.0.1:$PORT"
    sh -c "$job sh -c 'echo first; $job echo concurrent'; $job echo later" >"$WORK/cron.log"
    [ "$(paste -sd ' ' "$WORK/cron.log")" = "first later" ]
)

# Prints the arguments of the pod's last container of a kind. The stand-in for nginx has a unique name, so that no real
# nginx gets the signal.
pod_arguments() {
    recipe Kubernetes yaml | python3 -c 'import sys, yaml
print(*yaml.safe_load(sys.stdin)["spec"][sys.argv[1]][-1]["args"], sep="\n")' "$1" |
        sed "/^--token-file=/d; s|^/settings|$WORK&|; s/=kv-revgate.default:2379/=127.0.0.1:$PORT/; s/=nginx$/=nginx-$$/"
}
file_is() { [ "$(cat "$WORK/$1" 2>/dev/null)" = "$2" ]; }
# The init container creates the file. The sidecar replaces it and sends the signal, also after a restart of the server.
# The suite `node` runs the whole pod, with nginx and the login.
pod_recipe() {
    local url="http://127.0.0.1:$PORT/kv/shop/nginx/web.conf" init sidecar nginx status=0
    mapfile -t init < <(pod_arguments initContainers)
    mapfile -t sidecar < <(pod_arguments containers)
    request -X PUT -d one "$url" && "$REVGATE" "${init[@]}" && file_is settings/web.conf one || return 1
    cat >"$WORK/nginx-$$" <<'END'
#!/bin/sh
trap 'cp settings/web.conf loaded' HUP
cp settings/web.conf loaded
while :; do sleep 0.1; done
END
    chmod +x "$WORK/nginx-$$"
    env -C "$WORK" --default-signal=HUP "./nginx-$$" &
    nginx=$!
    "$REVGATE" "${sidecar[@]}" &
    PROGRAM_PID=$!
    eventually file_is loaded one && request -X PUT -d two "$url" && eventually file_is loaded two &&
        stop_revgate && start_revgate "$WORK/data" --listen-client-urls "http://127.0.0.1:$PORT" &&
        request -X PUT -d three "$url" && eventually file_is loaded three || status=1
    kill "$nginx"
    return "$status"
}

PROMETHEUS_PORT=$(tests/free-port)
OPA_PORT=$(tests/free-port)
OPA=${OPA:-}
if [ -z "$OPA" ] && { command -v opa >/dev/null || conda_tool opa opa=1.17.0; }; then OPA=$(command -v opa); fi
have prometheus prometheus || true
command -v terraform >/dev/null || conda_tool terraform terraform=1.15.5 || true
end_of_setup
start_revgate "$WORK/data"
if command -v prometheus >/dev/null; then
    check "Prometheus finds targets" prometheus_recipe
    stop_program
else
    skipped "Prometheus is not available here"
fi
check "the OpenTelemetry Collector can read its configuration" collector_recipe
if command -v terraform >/dev/null; then
    check "Terraform stores and locks its state" terraform_recipe
else
    skipped "Terraform is not available here"
fi
check "External Secrets can read secrets" secrets_recipe
if [ -n "$OPA" ]; then
    check "Open Policy Agent loads new bundles" opa_recipe
    stop_program
else
    skipped "Open Policy Agent is not available here"
fi
check "Open Policy Agent gets the responses that it expects" opa_requests
check "a cron job runs on one machine at a time" cron_recipe
check "a configuration file in a pod follows the store" pod_recipe
stop_program
check "revgate stops without an error" stop_revgate
finish
