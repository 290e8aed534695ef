#!/usr/bin/env bash
# Runs the scenarios that are too slow for the suite `follow`, and its central ones against older versions of etcd.
# FOLLOW_VERSIONS selects those versions.
source "$(dirname "$0")/../lib.sh"

have python3 python3 && have openssl openssl && etcd_tool etcdctl ||
    skip "python3, openssl or etcdctl is not available here"
export REVGATE PATH="$TOOL_DIR/bin:$PATH" PYTHONPATH="$PWD/tests" PYTHONDONTWRITEBYTECODE=1

# Prints the path of an etcd binary. conda-forge has no version after 3.4, and Go can build those as modules.
# older_etcd VERSION
older_etcd() {
    local module="$TOOL_DIR/etcd-$1" package=go.etcd.io/etcd/server/v3
    if [[ $1 = 3.4.* ]]; then
        conda_tool etcd "etcd=$1" && command -v etcd
        return
    fi
    if [ ! -x "$TOOL_DIR/bin/etcd-$1" ]; then
        mkdir -p "$module" && echo "module older" >"$module/go.mod" && have go golang-go &&
            go -C "$module" get "$package@v$1" >&2 && go_program "$module" "$package" "etcd-$1" >&2 || return 1
    fi
    echo "$TOOL_DIR/bin/etcd-$1"
}

if etcd=$(.ci/fetch-etcd); then
    check "the extended scenarios pass" env ETCD="$etcd" python3 tests/follow/run.py --extended --jobs 3
else
    skipped "follow_versions: the current etcd is not available here"
fi
for version in ${FOLLOW_VERSIONS:-3.4.16 3.5.37 3.6.18}; do
    if etcd=$(older_etcd "$version"); then
        check "revgate follows etcd $version" env ETCD="$etcd" python3 tests/follow/run.py --central
    else
        skipped "follow_versions: etcd $version is not available here"
    fi
done
finish
