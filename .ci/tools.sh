# shellcheck shell=bash
# Functions that install the programs of others: from Debian, from conda-forge, or from their makers' packages. Each returns
# false if the program is not available. Expects the root of the repository as the working directory.

# Tools stay outside the clone, so that all clones share them. Logs and the files of failed tests stay in the clone.
export REVGATE_CI_CACHE=${REVGATE_CI_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/revgate-ci}
readonly TOOL_DIR="$REVGATE_CI_CACHE/tools" OUTPUT_DIR="$PWD/target/ci"
mkdir -p "$TOOL_DIR/bin" "$TOOL_DIR/locks" "$OUTPUT_DIR"

# Runs a command while no other suite runs one with the same lock.
# exclusively LOCK COMMAND...
exclusively() { flock --close "$TOOL_DIR/locks/$1" "${@:2}"; }

# debian_packages PACKAGES...
debian_packages() {
    exclusively apt bash -c 'apt-get update -q && apt-get install -q -y --no-install-recommends "$@"' bash "$@" >/dev/null 2>&1
}

# Unpacks Debian packages into TOOL_DIR/NAME, so that no service of theirs is installed.
# unpacked_packages NAME PACKAGES...
unpacked_packages() {
    local dir="$TOOL_DIR/$1" new file
    [ ! -d "$dir" ] || return 0
    new=$(mktemp -d -p "$TOOL_DIR") && chmod 755 "$new" && exclusively apt apt-get update -q >/dev/null &&
        env -C "$new" apt-get download -q "${@:2}" >/dev/null 2>&1 || return 1
    for file in "$new"/*.deb; do dpkg -x "$file" "$new" && rm "$file" || return 1; done
    mv -T "$new" "$dir" || [ -d "$dir" ]
}

# Returns true if a command is available, if necessary after installing the given Debian packages.
# have COMMAND PACKAGES...
have() {
    command -v "$1" >/dev/null || debian_packages "${@:2}" || true
    command -v "$1" >/dev/null
}

# Installs a package of conda-forge if it is missing, and adds its programs to PATH. Further packages share its directory.
# conda_tool COMMAND PACKAGE=VERSION...
conda_tool() {
    local packages="${*:2}"
    local prefix="$TOOL_DIR/conda/${packages//[= ]/-}"
    if [ ! -x "$prefix/bin/$1" ]; then
        command -v micromamba >/dev/null || { echo "micromamba is needed to install $2" >&2 && return 1; }
        exclusively conda micromamba create --quiet --yes --prefix "$prefix" --override-channels --channel conda-forge "${@:2}" >&2 ||
            return 1
    fi
    export PATH="$prefix/bin:$PATH"
}

# Installs a version of Rust if it is missing, and selects it for the following commands.
# rust_toolchain VERSION RUSTUP_ARGUMENTS...
rust_toolchain() {
    command -v rustup >/dev/null || { echo "rustup is needed to install Rust $1" >&2 && return 1; }
    exclusively rustup rustup toolchain install --profile minimal --no-self-update "$@" >&2 && export RUSTUP_TOOLCHAIN=$1
}

# Downloads the dependencies of a Go module. After that, a failed build is a fault of the code.
# go_modules DIRECTORY
go_modules() { have go golang-go && go -C "$1" mod download; }

# Builds a package as TOOL_DIR/bin/NAME. Go does nothing if the program is up to date.
# go_program DIRECTORY PACKAGE NAME
go_program() { exclusively "go-$3" go -C "$1" build -o "$TOOL_DIR/bin/$3" "$2"; }

# Builds TOOL_DIR/bin/NAME, where NAME is etcdctl, etcdutl or bbolt.
# etcd_tool NAME
etcd_tool() {
    local package="go.etcd.io/etcd/$1/v3"
    if [ "$1" = bbolt ]; then package=go.etcd.io/bbolt/cmd/bbolt; fi
    go_modules tests/etcd && go_program tests/etcd "$package" "$1"
}

# Prints a directory with an older etcd, and with its etcdutl (3.4: etcdctl). conda-forge has no version after 3.4, and Go
# can build those as modules.
# older_etcd VERSION
older_etcd() {
    local module="$TOOL_DIR/etcd-$1" root=go.etcd.io/etcd
    if [[ $1 = 3.4.* ]]; then
        conda_tool etcd "etcd=$1" && echo "$TOOL_DIR/conda/etcd-$1/bin"
        return
    fi
    if [ ! -x "$module/etcdutl" ]; then
        mkdir -p "$module" && echo "module older" >"$module/go.mod" && have go golang-go &&
            go -C "$module" get "$root/server/v3@v$1" "$root/etcdutl/v3@v$1" >&2 &&
            go -C "$module" build -o etcd "$root/server/v3" && go -C "$module" build -o etcdutl "$root/etcdutl/v3" || return 1
    fi
    echo "$module"
}

# Creates a Python environment below TOOL_DIR, or updates it, and installs packages. Sets PYTHON.
# python_environment NAME PIP_ARGUMENTS...
python_environment() {
    local name="python-$1"
    shift
    have python3 python3 || return 1
    PYTHON="$TOOL_DIR/$name/bin/python"
    {
        flock 9
        if [ ! -x "$TOOL_DIR/$name/bin/pip" ] && ! python3 -m venv "$TOOL_DIR/$name" >/dev/null 2>&1; then
            debian_packages python3-venv && python3 -m venv --clear "$TOOL_DIR/$name" || return 1
        fi
        "$PYTHON" -m pip install --quiet --disable-pip-version-check "$@"
    } 9>"$TOOL_DIR/locks/$name"
}

# Installs the environment that the Python tests share. Sets PYTHON.
test_environment() { python_environment tests --requirement tests/requirements.txt; }

# Downloads the packages that the Python client and its build need, so that pip can install it offline. Sets WHEELS.
client_wheels() {
    export WHEELS="$TOOL_DIR/wheels"
    exclusively wheels "$PYTHON" -m pip download --quiet --disable-pip-version-check --dest "$WHEELS" \
        --constraint tests/requirements.txt aiohttp flit_core
}

# Installs the packages that a package.json names into TOOL_DIR/NAME.
# node_packages NAME PACKAGE_JSON
node_packages() {
    have node nodejs && have npm npm && mkdir -p "$TOOL_DIR/$1" && cp "$2" "$TOOL_DIR/$1/package.json" &&
        npm install --prefix "$TOOL_DIR/$1" --no-package-lock --no-audit --no-fund --silent
}
