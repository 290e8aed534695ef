# shellcheck shell=bash
# A stand-in for the base image of the Dockerfile, so that the build needs no registry. It has the same release of Debian, the
# same version of Rust, and a subset of the packages of the official image `rust`. Needs .ci/tools.sh.

BASE_IMAGE=$(sed -n 's/^FROM \(rust:[^ ]*\).*/\1/p' Dockerfile)
IFS=:- read -r _ RUST_VERSION DEBIAN_RELEASE <<<"$BASE_IMAGE"
readonly BASE_TREE=$TOOL_DIR/image-rust-$RUST_VERSION-$DEBIAN_RELEASE
# Add only packages that the official image has. It lacks cmake, clang and protoc, for example.
readonly BASE_PACKAGES=ca-certificates,gcc,libc6-dev
# The build mounts the CAs of the machine here, for the downloads of cargo. The image must get Debian's bundle.
readonly DOWNLOAD_CAS=/run/download-cas.crt

# Creates BASE_TREE, unless it exists.
install_base_tree() {
    [ ! -d "$BASE_TREE" ] || return 0
    local new=$BASE_TREE.new rust
    rm -rf --one-file-system "$new"
    have debootstrap debootstrap && rust_toolchain "$RUST_VERSION" && rust=$(rustc --print sysroot) &&
        debootstrap --variant=minbase --include="$BASE_PACKAGES" "$DEBIAN_RELEASE" "$new" >/dev/null || return 1
    mkdir -p "$new"/usr/local/{rust/bin,rust/lib,cargo/bin} && cp -a "$rust"/bin/{cargo,rustc} "$new/usr/local/rust/bin" &&
        cp -a "$rust"/lib/{*.so*,rustlib} "$new/usr/local/rust/lib" && rm "$new"/var/cache/apt/archives/*.deb &&
        ln -s /usr/local/rust/bin/{cargo,rustc} "$new/usr/local/cargo/bin" && mv "$new" "$BASE_TREE"
}

# Prints the Dockerfile of the stand-in. Its context is BASE_TREE.
base_dockerfile() {
    echo "FROM scratch"
    echo "COPY . /"
    echo "ENV CARGO_HOME=/usr/local/cargo PATH=/usr/local/cargo/bin:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
    echo "ENV CARGO_HTTP_CAINFO=$DOWNLOAD_CAS"
}
