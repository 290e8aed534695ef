#!/usr/bin/env bash
# Tests the container image without a container runtime: runs the build commands of the Dockerfile, creates the file
# tree of the image, and starts the server in it with chroot. If IMAGE_BINARY is the path of a binary, the suite uses it
# instead of building one.
source "$(dirname "$0")/../lib.sh"

readonly IMAGE_BYTES_MAX=30000000
readonly TREE="$WORK/root"
readonly CA_BUNDLE=/etc/ssl/certs/ca-certificates.crt

[ "$(id -u)" -eq 0 ] && have curl curl && have python3 python3 || skip "the user is not root, or curl or python3 is not available here"

# Runs the RUN instruction of the Dockerfile, without its mounts. The output is in WORK.
build_stage() {
    python3 - "$WORK/out" <<'PY' >"$WORK/build.sh"
import re
import sys
run = re.search(r"^RUN (.*?[^\\])$", open("Dockerfile").read(), re.MULTILINE | re.DOTALL)[1]
print("set -eu")
print(re.sub(r"--mount=\S+ ", "", run).replace("\\\n", "").strip().replace("/out/", sys.argv[1] + "/"))
PY
    CARGO_TARGET_DIR="$OUTPUT_DIR/image" sh "$WORK/build.sh"
}

# Copies the files as the last stage does, and creates devices as a container runtime does.
image_stage() {
    mkdir -p "$TREE/dev" && mknod -m 0666 "$TREE/dev/null" c 1 3 && mknod -m 0666 "$TREE/dev/random" c 1 8 &&
        mknod -m 0666 "$TREE/dev/urandom" c 1 9 &&
        mkdir -p "$TREE/usr/local" && cp -a "$WORK/out/bin" "$TREE/usr/local/" &&
        grep -qxF "COPY --from=build $CA_BUNDLE $CA_BUNDLE" Dockerfile && install -D -m 0644 "$CA_BUNDLE" "$TREE$CA_BUNDLE" &&
        cp -a "$WORK/out/data" "$TREE/data" && chown -R 65532:65532 "$TREE/data" && chmod 0755 "$WORK" "$TREE"
}

instruction() { sed -nE "/^FROM image/q; s/^$1 //p" Dockerfile; }
words() { python3 -c 'import json, sys; print(*json.loads(sys.argv[1]))' "$1"; }
is_small() {
    local bytes
    bytes=$(du -s --apparent-size --block-size=1 "$TREE" | cut -f1)
    echo "the image has $bytes bytes"
    [ "$bytes" -lt "$IMAGE_BYTES_MAX" ]
}
has_no_other_files() { [ "$(cd "$TREE" && find . -type f | grep -v '^./data/' | sort | xargs)" = ".$CA_BUNDLE ./usr/local/bin/revgate" ]; }

# Starts the server with the command and the user of the image, and without environment variables. Only the port
# differs.
start_image() {
    local command
    read -ra command <<<"$(words "$(instruction ENTRYPOINT)") $(words "$(instruction CMD)")"
    command=("${command[@]/0.0.0.0:2379/127.0.0.1:0}")
    start_member env -i "$(command -v chroot)" --userspec="$(instruction USER)" "$TREE" "${command[@]}"
}
write_and_read() {
    curl -fsS "http://127.0.0.1:$PORT/v3/kv/put" -d '{"key":"Zm9v","value":"YmFy"}' >/dev/null &&
        curl -fsS "http://127.0.0.1:$PORT/v3/kv/range" -d '{"key":"Zm9v"}' | contains '"value":"YmFy"'
}

# The backup job connects to a host name. A static binary must resolve it without system libraries.
resolves_names() {
    local -a command
    read -ra command <<<"$(words "$(instruction ENTRYPOINT)") snapshot save /data/by-name --endpoint http://kv.test:$PORT"
    echo '127.0.0.1 kv.test' >"$TREE/etc/hosts" &&
        env -i "$(command -v chroot)" --userspec="$(instruction USER)" "$TREE" "${command[@]}"
}

if [ -n "${IMAGE_BINARY:-}" ]; then
    install -D "$IMAGE_BINARY" "$WORK/out/bin/revgate"
    ln -s revgate "$WORK/out/bin/etcd"
    mkdir "$WORK/out/data"
else
    check "the build succeeds" build_stage
fi
check "the file tree can be created" image_stage
check "the image is small" is_small
check "the path of the image has etcd" env -i "$(instruction ENV)" "$(command -v chroot)" "$TREE" etcd --version
check "the image contains only the binary, the CA certificates and the data directory" has_no_other_files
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
check "the program runs in the chart, and as a static pod" env REVGATE="$WORK/out/bin/revgate" bash .ci/suites/node.sh
finish
