#!/usr/bin/env bash
# Builds the Dockerfile with buildah, on a stand-in for its base image, and starts the server in the image with chroot.
# Needs root, but no container engine and no registry. The cache mounts of the build stay in target/ci/image.
source "$(dirname "$0")/../../lib.sh"
source tests/image/base.sh

readonly IMAGE_BYTES_MAX=30000000
readonly CA_BUNDLE=/etc/ssl/certs/ca-certificates.crt BUILD_ID=image-suite

[ "$(id -u)" -eq 0 ] && have curl curl && have jq jq && have buildah buildah && install_base_tree ||
    skip "the user is not root, or buildah, Debian's packages or Rust $RUST_VERSION are not available here"
end_of_setup

# buildah keeps cache mounts in TMPDIR.
mkdir -p "$OUTPUT_DIR/image"
buildah() { TMPDIR=$OUTPUT_DIR/image command buildah --root "$WORK/images" --runroot "$WORK/run" --storage-driver vfs "$@"; }
build() { buildah build --pull-never --isolation chroot --format docker "$@"; }
build_dockerfile() { build --volume "${SSL_CERT_FILE:-$CA_BUNDLE}:$DOWNLOAD_CAS:ro" --build-arg "REVGATE_BUILD=$BUILD_ID" "$@" .; }

# Prints the directory with the files of an image.
tree_of() { buildah mount "$(buildah from --pull-never "$1")"; }
# setting IMAGE JQ_FILTER
setting() { buildah inspect --type image "$1" | jq -r ".OCIv1.config | $2"; }

context_has_only_sources() {
    local context=$WORK/context file
    for file in src/main.rs .git/config target/a revgate.data/a other-data/a server.key clients/javascript/node_modules/a; do
        install -D /dev/null "$context/$file"
    done
    cp .dockerignore "$context" && printf 'FROM scratch\nCOPY . /\n' | build --quiet --tag context --file - "$context" >/dev/null &&
        diff <(echo src/main.rs) <(find "$(tree_of context)" -type f -printf '%P\n')
}

is_small() {
    local bytes
    bytes=$(du -s --apparent-size --block-size=1 "$TREE" | cut -f1)
    echo "the image has $bytes bytes"
    [ "$bytes" -lt "$IMAGE_BYTES_MAX" ]
}
has_no_other_files() { [ "$(cd "$TREE" && find . -type f | grep -v '^./data/' | sort | xargs)" = ".$CA_BUNDLE ./usr/local/bin/revgate" ]; }
differs_only_in_user() {
    diff <(setting revgate '.User = "0:0"') <(setting etcd .) && diff -r --no-dereference "$TREE" "$(tree_of etcd)"
}
etcd_prints_build() { "${IN_IMAGE[@]}" etcd --version | contains -F "$BUILD_ID"; }

# Starts the command of the image. Only the address differs.
start_image() { start_member "${IN_IMAGE[@]}" "${COMMAND[@]/0.0.0.0:2379/127.0.0.1:0}"; }
write_and_read() {
    curl -fsS "http://127.0.0.1:$PORT/v3/kv/put" -d '{"key":"Zm9v","value":"YmFy"}' >/dev/null &&
        curl -fsS "http://127.0.0.1:$PORT/v3/kv/range" -d '{"key":"Zm9v"}' | contains '"value":"YmFy"'
}

# The backup job connects to a host name. A static binary must resolve it without system libraries.
resolves_names() {
    echo '127.0.0.1 kv-test' >"$TREE/etc/hosts" && "${IN_IMAGE[@]}" revgate snapshot save /data/by-name --endpoint "http://kv-test:$PORT"
}

check "the context has only sources" context_has_only_sources
base_dockerfile | build --quiet --tag "docker.io/library/$BASE_IMAGE" --file - "$BASE_TREE" >/dev/null
check "the image builds" build_dockerfile --tag revgate
check "the image for kubeadm builds" build_dockerfile --tag etcd --target etcd
[ "$FAILED" -eq 0 ] || finish

TREE=$(tree_of revgate)
mapfile -t COMMAND < <(setting revgate '.Entrypoint[], .Cmd[]')
mapfile -t VARIABLES < <(setting revgate '.Env[]')
IN_IMAGE=(env -i "${VARIABLES[@]}" "$(command -v chroot)" --userspec="$(setting revgate .User)" "$TREE")
check "the image is small" is_small
check "the image contains only the binary, the CA certificates and the data directory" has_no_other_files
check "the image has the CA certificates of its base" cmp "$TREE$CA_BUNDLE" "$BASE_TREE$CA_BUNDLE"
check "the image for kubeadm differs only in its user" differs_only_in_user

# A container runtime adds these devices.
mkdir "$TREE/dev"
mknod -m 0666 "$TREE/dev/null" c 1 3
mknod -m 0666 "$TREE/dev/random" c 1 8
mknod -m 0666 "$TREE/dev/urandom" c 1 9
check "the path of the image has etcd, which prints the id of the build" etcd_prints_build
check "the server starts as an unprivileged user" start_image
check "the server writes and reads" write_and_read
check "the server stops without an error" stop_revgate
check "the server writes only to the data directory" has_no_other_files
# A Kubernetes volume belongs to root, is writable for the group, and contains `lost+found`.
rm -rf "$TREE/data" && install -d -m 2775 -o root -g 65532 "$TREE/data" && install -d -m 0700 -o root "$TREE/data/lost+found"
check "the server starts on a Kubernetes volume" start_image
check "the server writes and reads there" write_and_read
check "the client resolves host names" resolves_names
check "the server stops there without an error" stop_revgate
check "the program runs in the chart, and as a static pod" env REVGATE="$TREE/usr/local/bin/revgate" bash .ci/suites/kubernetes/node.sh
finish
