#!/usr/bin/env bash
# Compares `revgate get --decode` with the JSON of Kubernetes for every kind, and checks that the table of fields is current.
source "$(dirname "$0")/../../lib.sh"

readonly MODULE=tests/kubernetes/objects
readonly TABLE=src/base/kubernetes/schema.txt

have curl curl && have python3 python3 && go_modules "$MODULE" || skip "curl, Python or k8s.io/api is not available here"
go_program "$MODULE" . kubernetes-objects

module_dir() { go -C "$MODULE" list -m -f '{{.Dir}}' "$1"; }
table_is_current() { "$TOOL_DIR/bin/kubernetes-objects" table | diff "$TABLE" -; }
# decodes SAMPLES_MIN FILES...
decodes() { python3 "$MODULE/compare.py" "$REVGATE" "http://127.0.0.1:$PORT" "$@"; }

check "$TABLE is current" table_is_current
"$TOOL_DIR/bin/kubernetes-objects" samples "$WORK/samples"
start_revgate "$WORK/data"
check "decodes the samples of k8s.io/api" decodes 190 "$(module_dir k8s.io/api)"/testdata/HEAD/*.pb
check "decodes the samples of custom resource definitions" \
    decodes 4 "$(module_dir k8s.io/apiextensions-apiserver)"/pkg/apis/testdata/HEAD/*.pb
for format in pb cbor json; do
    check "decodes objects with zero values from .$format files" decodes 450 "$WORK/samples"/*."$format"
done
check "revgate stops without an error" stop_revgate
finish
