# shellcheck shell=bash
# Starts a server for the commands of a page, and makes each failure end the shell. execute.py replaces the ports.
set -Eeuo pipefail
trap 'echo "failed: $BASH_COMMAND" >&2' ERR
export REVGATE_ENDPOINT=http://localhost:2379
server=

# Replaces the running server, and waits until the new one is ready. The flags of the page override the variables.
serve() {
    if [ -n "$server" ]; then kill "$server" && wait "$server" || return; fi
    REVGATE_DATA_DIR=revgate.data REVGATE_LISTEN_CLIENT_URLS=http://localhost:2379 \
        REVGATE_LISTEN_PEER_URLS=http://localhost:2380 REVGATE_LISTEN_METRICS_URLS=http://localhost:2381 \
        "$PROGRAM" serve "$@" &
    server=$!
    until command curl -fs -o /dev/null localhost:2381/readyz; do
        kill -0 "$server" || return
        sleep 0.05
    done
}

# Replaces the running server with one that stands in for etcd, and keeps running beside later servers.
start_etcd() {
    kill "$server" && wait "$server"
    server=
    "$PROGRAM" serve --data-dir etcd.data --listen-client-urls http://localhost:2379 --listen-peer-urls http://localhost:22380 &
    etcd=$!
    until command curl -fs -o /dev/null localhost:2379/readyz; do
        kill -0 "$etcd"
        sleep 0.05
    done
}

stop_etcd() { kill "$etcd" && wait "$etcd"; }

revgate() {
    case " $* " in
    # A page starts the members of a cluster in the background itself.
    " serve "*" --initial-cluster "*) "$PROGRAM" "$@" ;;
    " serve "*) serve "${@:2}" ;;
    # The reader confirms on a terminal.
    " migrate finish "*) "$PROGRAM" "$@" --yes ;;
    # Exit code 1 is a finding, such as a busy processor.
    " doctor "* | " status "*) "$PROGRAM" "$@" || [ $? -eq 1 ] ;;
    *) "$PROGRAM" "$@" ;;
    esac
}

# Fails for an error status or an empty response. A stream (-N) must return a key. Connects only to this machine.
curl() {
    local options=(-fsS --max-time 20 --connect-to ::127.0.0.1:) response
    case " $* " in
    *" -N "*) grep -E -m 1 '"kv"|"type":"put"' < <(command curl "${options[@]}" "$@") ;;
    *) response=$(command curl "${options[@]}" "$@") && [ -n "$response" ] && echo "$response" ;;
    esac
}

serve
