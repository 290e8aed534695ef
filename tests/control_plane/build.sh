# Functions that build Kubernetes from its Go modules. Suites source this file after .ci/lib.sh.
# The first build takes about 20 minutes on two cores.

readonly KUBE_BIN="$TOOL_DIR/control-plane" KUBE_OUTPUT="$OUTPUT_DIR/control-plane"
mkdir -p "$KUBE_BIN" "$KUBE_OUTPUT"

have go golang-go || skip "Go is not available here"

# Runs a Go command in the module of these tests. Builds are faster without debug information.
kube_go() { CGO_ENABLED=0 GOGC=400 GOFLAGS=-gcflags=all=-dwarf=false go -C tests/control_plane "$@"; }

# Builds kube-apiserver, kube-controller-manager, kube-scheduler and kwok, and adds them to PATH.
build_control_plane() {
    local version
    version=$(kube_go list -m -f '{{.Version}}' k8s.io/kubernetes)
    kube_go build -o "$KUBE_BIN/" -ldflags "-s -w -X k8s.io/component-base/version.gitVersion=$version" tool
    KWOK_STAGES="$(kube_go list -m -f '{{.Dir}}' sigs.k8s.io/kwok)/kustomize/stage"
    export KWOK_STAGES PATH="$KUBE_BIN:$PATH"
}

# Builds the tests of a package. Sets TEST_PROGRAM and TEST_DIR. The program must run in TEST_DIR.
# build_tests PACKAGE
build_tests() {
    TEST_PROGRAM="$KUBE_BIN/${1##*/}.test"
    kube_go test -c -vet=off -ldflags '-s -w' -o "$TEST_PROGRAM" "$1"
    TEST_DIR=$(kube_go list -f '{{.Dir}}' "$1")
}
