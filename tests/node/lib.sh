# shellcheck shell=bash
# Functions that run a node of Kubernetes in its own namespaces and cgroups. The file HOME/cgroups lists the cgroups of a node.

fail() { echo "${0##*/}: $*" >&2; exit 1; }
await() {
    local end=$((SECONDS + 180))
    until "$@" >/dev/null 2>&1; do ((SECONDS < end)) || fail "no success of: $*"; sleep 0.5; done
}

# require PROGRAM...
require() {
    for program; do command -v "$program" >/dev/null || fail "$program is missing"; done
    [ -e /sys/fs/cgroup/memory/tasks ] || fail "only cgroup v1 is supported"
}

# Each cgroup is a child of the caller's, whose limits therefore still apply.
# create_cgroups HOME NAME MEMORY_BYTES CPU_SHARES
create_cgroups() {
    while IFS=: read -r _ controller path; do
        controller=${controller#name=}
        parent=/sys/fs/cgroup/${controller:-unified}${path%/} group=$parent/$2
        [ -d "$parent" ] || continue
        mkdir "$group" && echo "$group" >>"$1/cgroups"
        case $controller in
        cpuset) for file in cpus mems; do cat "$parent/cpuset.$file" >"$group/cpuset.$file"; done ;;
        cpu | cpu,*) echo "$4" >"$group/cpu.shares" ;;
        memory) echo "$3" >"$group/memory.limit_in_bytes" ;;
        esac
    done </proc/self/cgroup
}
join_cgroups() { while read -r group; do echo $BASHPID >"$group/cgroup.procs"; done <"$1/cgroups"; }

# Starts the first process of a node in the background.
# launch HOME COMMAND...
launch() {
    (
        join_cgroups "$1"
        exec setsid unshare --net --mount --pid --uts --ipc --cgroup --fork --kill-child --mount-proc "${@:2}"
    ) </dev/null &
}

# Prints the first process of a node. It is looked up in the node's cgroup, so a reused pid is never mistaken for it.
init_pid() {
    [ -e "$1/cgroups" ] || return 1
    # shellcheck disable=SC2013 # Each line is one number.
    for pid in $(cat "$(head -n 1 "$1/cgroups")/cgroup.procs" 2>/dev/null); do
        grep -qsE '^NSpid:.*[0-9]\s+1$' "/proc/$pid/status" && echo "$pid" && return
    done
    return 1
}

# enter HOME COMMAND...
enter() (
    pid=$(init_pid "$1") || fail "no node runs in $1"
    join_cgroups "$1"
    exec nsenter --target "$pid" --net --mount --pid --uts --ipc --cgroup env -C "$PWD" "${@:2}"
)

# The kernel ends all processes of a pid namespace with the first one. Mounts, links and firewall rules go with their namespaces.
kill_node() {
    if pid=$(init_pid "$1"); then kill -KILL "$pid"; fi
    while read -r group; do
        [ ! -d "$group" ] || await find "$group" -depth -type d -delete
    done <"$1/cgroups"
}

stand_in() { printf %b "$2" >"file${1//\//-}" && mount --bind "file${1//\//-}" "$1"; }
isolate_kernel() {
    mount -t sysfs -o ro sysfs /sys
    mount -t tmpfs tmpfs /sys/fs/cgroup
    while IFS=: read -r _ controller _; do
        case $controller in
        '') mount --mkdir -t cgroup2 cgroup2 /sys/fs/cgroup/unified ;;
        name=*) mount --mkdir -t cgroup -o "none,$controller" cgroup "/sys/fs/cgroup/${controller#name=}" ;;
        *) mount --mkdir -t cgroup -o "$controller" cgroup "/sys/fs/cgroup/$controller" ;;
        esac
    done </proc/self/cgroup
    # Only the settings of this network namespace stay writable. The kubelet finds the values that it wants in private files.
    mount --bind /proc/sys/net /proc/sys/net
    mount --rbind /proc/sys /proc/sys
    mount -o remount,bind,ro /proc/sys
    for setting in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 \
        kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000; do
        stand_in "/proc/sys/${setting%=*}" "${setting#*=}\n"
    done
    stand_in /dev/kmsg ''
}

# With these settings, no process asks for more protection from the OOM killer, or for more open files, than the caller has.
# containerd_settings CNI_PATH
containerd_settings() {
    cat <<END
version = 2
disabled_plugins = ["io.containerd.internal.v1.opt", "io.containerd.snapshotter.v1.aufs"]
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "localhost/pause:1"
restrict_oom_score_adj = true
disable_apparmor = true
cni = {bin_dir = "$1", conf_dir = "$PWD/cni"}
END
}
kubelet_settings() {
    cat <<END
oomScoreAdj: $(cat /proc/self/oom_score_adj)
maxOpenFiles: $(ulimit -Hn)
failSwapOn: false
failCgroupV1: false
imageGCHighThresholdPercent: 100
evictionHard: {nodefs.available: 100Mi}
END
}

# Prints an image of the files in DIR/root, in the format of "docker save".
# pack_image DIR ENTRY_POINT NAME...
pack_image() {
    local build=$1 root=$1/root first=$2 volumes={} names
    if [ "${first##*/}" = revgate ]; then install -d -m 700 -o 65532 -g 65532 "$root/data" && volumes='{"/data": {}}'; fi
    tar -C "$root" -cf "$build/layer.tar" .
    cat >"$build/config.json" <<END
{"os": "linux", "architecture": "$(uname -m | sed 's/x86_64/amd64/; s/aarch64/arm64/')",
 "config": {"User": "${IMAGE_USER:-65532:65532}", "Env": ["PATH=/usr/local/bin:/usr/bin:/bin"], "Volumes": $volumes,
  "Entrypoint": ["/usr/local/bin/${first##*/}"], "Cmd": ${IMAGE_ARGUMENTS:-[]}},
 "rootfs": {"type": "layers", "diff_ids": ["sha256:$(sha256sum <"$build/layer.tar" | cut -c 1-64)"]}}
END
    printf -v names '"%s",' "${@:3}"
    echo "[{\"Config\": \"config.json\", \"RepoTags\": [${names%,}], \"Layers\": [\"layer.tar\"]}]" >"$build/manifest.json"
    tar -C "$build" -c manifest.json config.json layer.tar
}
