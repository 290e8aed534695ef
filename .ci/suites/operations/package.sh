#!/usr/bin/env bash
# Builds a release with .ci/release, and tests its files outside the checkout. The arm64 program runs under emulation.
# If REVGATE_RELEASE_FILES names a directory with the files of a release, the suite tests those instead of building them.
source "$(dirname "$0")/../../lib.sh"
source tests/package/readme.sh
source tests/package/cluster.sh

[ "$(id -u)" -eq 0 ] || skip "the user is not root"
.ci/release --tools && have_readme_tools && have qemu-aarch64 qemu-user && have skopeo skopeo && have umoci umoci &&
    conda_tool helm kubernetes-helm=4.2.0 || skip "the tools for a release, QEMU or Node.js are not available here"
build_release "$LAST_RELEASE"
end_of_setup

VERSION=$(cargo metadata --no-deps --format-version 1 | jq -r '.packages[0].version')
readonly FILES=${REVGATE_RELEASE_FILES:-target/release-files} NAME=revgate-$VERSION
readonly -a AMD64=("$WORK/amd64/bin/revgate") ARM64=(qemu-aarch64 "$WORK/arm64/bin/revgate")

checksums_cover_all_files() { (cd "$FILES" && sha256sum "$NAME"* | diff - SHA256SUMS); }

# unpack ARCHIVE DIRECTORY
unpack() { mkdir "$WORK/$2" && tar -xzf "$FILES/$NAME-$1.tar.gz" -C "$WORK/$2" --strip-components 1; }

# has_files DIRECTORY FILES...
has_files() {
    local file
    for file in "${@:2}"; do [ -s "$WORK/$1/$file" ] || { echo "missing or empty: $file" && return 1; }; done
}

licenses_are_complete() {
    local crate version
    unpack licenses licenses && has_files licenses LICENSE lit-html/LICENSE glibc/copyright common/MIT.txt &&
        test -s "$WORK"/licenses/crates/aws-lc-sys-*/aws-lc/LICENSE &&
        cargo tree --locked --edges normal,no-proc-macro --prefix none | sed 1d >"$WORK/crates" || return 1
    while read -r crate version _; do
        grep -q "^$crate-${version#v}: " "$WORK/licenses/README.txt" || { echo "missing: $crate" && return 1; }
    done <"$WORK/crates"
}

# archive_is_complete ARCHITECTURE
archive_is_complete() {
    unpack "linux-$1" "$1" && diff -r "$WORK/licenses" "$WORK/$1/share/doc/revgate/licenses" &&
        grep -q '^ExecStart=/usr/local/bin/revgate serve' "$WORK/$1/lib/systemd/system/revgate.service" &&
        has_files "$1/share" man/man1/revgate{,-serve}.1 bash-completion/completions/revgate zsh/site-functions/_revgate \
            fish/vendor_completions.d/revgate.fish
}
is_static() { readelf --program-headers --dynamic "$1" >"$WORK/elf" && ! grep -E 'INTERP|NEEDED' "$WORK/elf"; }
versions_are_equal() {
    local printed
    printed=$("${AMD64[@]}" --version) && echo "$printed" &&
        [[ "$printed " = "revgate $VERSION "* && $printed != *unknown* && $printed = "$("${ARM64[@]}" --version)" ]]
}

# Unpacks one platform of an image into WORK/IMAGE-ARCHITECTURE, and compares its files with the expected ones.
# image_has_files IMAGE ARCHITECTURE
image_has_files() {
    local bundle=$WORK/$1-$2
    skopeo --override-arch "$2" copy --quiet "oci-archive:$FILES/$NAME-$1.oci.tar:$VERSION" "oci:$WORK/layout:$1-$2" &&
        umoci unpack --image "$WORK/layout:$1-$2" "$bundle" && cmp "$bundle/rootfs/usr/local/bin/etcd" "$WORK/$2/bin/revgate" &&
        grep -q 'BEGIN CERTIFICATE' "$bundle/rootfs/etc/ssl/certs/ca-certificates.crt" &&
        diff - <(find "$bundle/rootfs" \( ! -type d -o -empty \) -printf '%P %M %U:%G\n' | sort) <<'FILES'
data drwxr-xr-x 65532:65532
etc/ssl/certs/ca-certificates.crt -rw-r--r-- 0:0
usr/local/bin/etcd lrwxrwxrwx 0:0
usr/local/bin/revgate -rwxr-xr-x 0:0
FILES
}

# image_has_settings IMAGE ARCHITECTURE USER
image_has_settings() {
    diff <(skopeo inspect --config "oci:$WORK/layout:$1-$2" | jq -S '{os, architecture} + .config') <(
        jq -nS --arg architecture "$2" --arg user "$3" --argjson command "$(sed -n 's/^CMD //p' Dockerfile)" '{
            os: "linux", $architecture, User: $user, Entrypoint: ["/usr/local/bin/revgate"], Cmd: $command,
            Env: ["PATH=/usr/local/bin"], ExposedPorts: {"2379/tcp": {}}, Volumes: {"/data": {}}, StopSignal: "SIGTERM"}'
    )
}

# Runs the command of the image in its file tree, with the devices that a container runtime would add. Only the address differs.
image_serves() {
    local root=$WORK/image-amd64/rootfs status=0 command
    mapfile -t command < <(jq -r '.process.args[]' "$WORK/image-amd64/config.json")
    mkdir "$root/dev" && mknod -m 0666 "$root/dev/random" c 1 8 && mknod -m 0666 "$root/dev/urandom" c 1 9 &&
        start_member env -i "$(command -v chroot)" --userspec=65532:65532 "$root" "${command[@]/0.0.0.0:2379/127.0.0.1:0}" &&
        prints_as_shown "$PWD/README.md" || status=1
    stop_revgate && return "$status"
}

chart_uses_image() { helm template kv "$FILES/$NAME.tgz" --set auth.enabled=true | contains -E "image: \"?revgate:$VERSION\"?$"; }
# In the repository, these files are links that point outside the chart.
chart_has_linked_files() { tar -xzf "$FILES/$NAME.tgz" -C "$WORK" && diff -r charts/revgate/files "$WORK/revgate/files"; }

if [ -z "${REVGATE_RELEASE_FILES:-}" ]; then check "the release builds" .ci/release; fi
check "the checksums cover all files" checksums_cover_all_files
[ "$FAILED" -eq 0 ] || finish

check "the licenses name every linked crate" licenses_are_complete
for architecture in amd64 arm64; do
    check "$architecture: the archive is complete" archive_is_complete "$architecture"
    check "$architecture: the program is static" is_static "$WORK/$architecture/bin/revgate"
    check "$architecture: the image has its files" image_has_files image "$architecture"
    check "$architecture: the image has its settings" image_has_settings image "$architecture" 65532:65532
    check "$architecture: the image for kubeadm has its files" image_has_files image-etcd "$architecture"
    check "$architecture: the image for kubeadm runs as root" image_has_settings image-etcd "$architecture" 0:0
done
check "both programs print the version and the same build" versions_are_equal
check "the image serves the README's commands as an unprivileged user" image_serves
check "Helm accepts the chart" helm lint --strict "$FILES/$NAME.tgz" --set auth.enabled=true
check "the chart uses the image of this version" chart_uses_image
check "the chart contains the dashboard and the rules" chart_has_linked_files
check "the chart and the image upgrade the last release, and roll back" env REVGATE="${AMD64[0]}" \
    NODE_RELEASE_FILES="$(realpath "$FILES")" bash .ci/suites/kubernetes/node.sh 1 tests/node/packaged.py --capture no
check_readme amd64 "${AMD64[@]}"
check_readme arm64 "${ARM64[@]}"

list_members first second
run_member first "${AMD64[@]}"
run_member second "${AMD64[@]}"
check "two amd64 members form a cluster" become_ready first second
check "an amd64 member accepts writes" write_through first
list_members third
run_member third "${ARM64[@]}"
check "an arm64 member joins" become_ready third
check "the arm64 member accepts writes" write_through third
voters=$(voter_ids third) || true
check "the cluster has three voters" test "$(wc -l <<<"$voters")" -eq 3
check "all members have the same hash" hashes_are_equal

check "the members stop without an error" stop_members first second third
run_member first "${ARM64[@]}"
run_member third "${AMD64[@]}"
check "each program opens the data of the other one" become_ready first third
check "one member of each architecture makes a quorum" write_through first
check "both members have the same hash" hashes_are_equal
# A repair would make the hashes equal, but it gives the member a new id.
check "no member was repaired" test "$(voter_ids first)" = "$voters"
finish
