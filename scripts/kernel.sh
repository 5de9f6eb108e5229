#!/usr/bin/env bash
# The mount under the distribution's own kernel (Linux 6.8 on Ubuntu 24.04, 6.12 on Debian 12), built to run as an ordinary process and on this
# machine's files, which it can't change. What the kernel does for a FUSE file system differs between versions.
# Usage: kernel.sh [SOURCE]; SOURCE: a folder with the source of another kernel.
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/env.sh

needs_root_and_fuse kernel
work=$(mktemp --directory --tmpdir=/var/tmp holdfast-kernel-XXXXXX)
maps=$(sysctl --values vm.max_map_count)
trap 'sysctl --quiet --write vm.max_map_count="$maps"; rm -rf "$work"' EXIT

install() {
    DEBIAN_FRONTEND=noninteractive apt-get install --quiet --yes --no-install-recommends "$@" >/dev/null
}

# The kernel's own defaults for this, and what the cluster needs.
configure() {
    make --silent ARCH=um x86_64_defconfig
    local option
    for option in FUSE_FS EXT4_FS EXT4_FS_POSIX_ACL EXT4_FS_SECURITY TMPFS TMPFS_XATTR TMPFS_POSIX_ACL DEVTMPFS HOSTFS BLK_DEV_UBD BLK_DEV_LOOP \
        NAMESPACES NET_NS PID_NS USER_NS CGROUPS MEMCG NET INET IPV6 PACKET UNIX NETDEVICES VETH BRIDGE NET_SCHED NET_SCH_TBF \
        NET_SCH_INGRESS NET_CLS_ACT NET_CLS_BPF SYSVIPC \
        POSIX_MQUEUE EPOLL EVENTFD SIGNALFD TIMERFD AIO IO_URING FHANDLE FILE_LOCKING INOTIFY_USER INET_DIAG UNIX_DIAG HIGH_RES_TIMERS; do
        ./scripts/config --enable "$option"
    done
    ./scripts/config --enable DEBUG_INFO_NONE --disable DEBUG_INFO --disable MODULES --disable STATIC_LINK
    make --silent ARCH=um olddefconfig
}

source=${1:-}
if [[ -z $source ]]; then
    package=$(apt-cache pkgnames linux-source-6 | grep --extended-regexp '^linux-source-6\.(8\.0|12)$' | sort --version-sort | head -n1 || true)
    [[ -n $package ]] || { echo "kernel: no package has the source of Linux 6.8 or 6.12; set SOURCE to a directory that has it" >&2; exit 1; }
else
    package=$(basename "$(realpath "$source")")
fi
kernel=$CARGO_TARGET_DIR/kernel/$package
if [[ ! -x $kernel ]]; then
    echo "kernel: building $package; this takes about 15 minutes"
    install bc bison cpio flex xz-utils
    if [[ -z $source ]]; then
        (cd "$work" && apt-get download --quiet "$package" >/dev/null 2>&1 && dpkg --extract "$package"*.deb package)
        tar --extract --directory "$work" --file "$(find "$work/package/usr/src" -name '*.tar.*' | head -n1)"
        source=$(find "$work" -maxdepth 1 -name 'linux-source-*' -type d)
    fi
    (cd "$source" && configure && make --silent ARCH=um -j"$(nproc)" linux) >"$work/build" 2>&1 ||
        { tail -n 20 "$work/build" >&2; echo "kernel: the build failed" >&2; exit 1; }
    mkdir --parents "$(dirname "$kernel")"
    cp "$source/linux" "$kernel"
fi

scripts/build.sh
tests() { # which packages, as `scripts/test.sh` chooses them, and a test: its program
    cargo test --release --locked --no-run "$@" 2>&1 | sed --quiet "s/.*Executable tests.*(\(.*\))/\1/p"
}
mount=$(tests --workspace --exclude holdfast-tests --test mount) clusters=$(tests --package holdfast-tests --test clusters)
truncate --size 8G "$work/disk"
mkfs.ext4 -q -F "$work/disk"
cat >"$work/init" <<END
#!/bin/bash
export PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin HOME=/tmp RUST_TEST_THREADS=1
mount -t proc proc /proc; mount -t sysfs sys /sys; mount -t devtmpfs dev /dev 2>/dev/null
mkdir -p /dev/pts /dev/shm; mount -t devpts pts /dev/pts; mount -t tmpfs shm /dev/shm
mount -t tmpfs run /run; mkdir -p /run/netns /run/lock; mount -t tmpfs tmp /tmp
mount -t ext4 /dev/ubda /var/tmp && chmod 1777 /var/tmp
ip link set lo up
echo "kernel: Linux \$(uname -r)"
# From a process's second mount on glibc would zero fuser's buffers, 160 MiB: that takes seconds here. The daemon has jemalloc.
MALLOC_MMAP_THRESHOLD_=4194304 "$mount" && "$clusters" conformance:: && "$CARGO_TARGET_DIR/release/holdfast-torture" --minutes 4 && echo "kernel: all passed"
echo o >/proc/sysrq-trigger; sleep 10
END
chmod +x "$work/init"
cp "$work/init" "$CARGO_TARGET_DIR/kernel/init"
# Each page of the guest is a mapping of its own.
((maps >= 4000000)) || sysctl --quiet --write vm.max_map_count=4000000
echo "kernel: running the mount tests, the system call comparison with ext4, and random operations with faults; this takes ten minutes on an idle machine"
# The guest has one processor, and each of its system calls is a switch between two processes here: on one core that is cheaper.
core=$(taskset --cpu-list --pid $$ | grep --only-matching '[0-9]*$')
taskset --cpu-list "$core" "$kernel" mem=4G ubd0="$work/disk" root=/dev/root rootfstype=hostfs rootflags=/ ro quiet \
    init="$CARGO_TARGET_DIR/kernel/init" con=null con0=fd:0,fd:1 </dev/null 2>&1 | tee "$work/said" || true
grep --quiet "kernel: all passed" "$work/said" || { echo "kernel: failed" >&2; exit 1; }
