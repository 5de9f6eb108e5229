#!/usr/bin/env bash
# The mount under the distribution's own kernels (Linux 6.8 on Ubuntu 24.04, 6.1 and 6.12 on Debian 12), built to run as an ordinary process and on this
# machine's files, which it can't change. What the kernel does for a FUSE file system differs between versions.
# Usage: kernel.sh [SOURCE]; SOURCE: a directory with the source of another kernel.
#   KERNELS="prebuilt source"  selects the kernels; see guest-kernel.sh.
#   BINARIES=DIRECTORY         builds nothing, and takes the newest programs from that `release` directory of cargo.
#   MINUTES=4                  is the duration of the random operations.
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

read -ra kernels <<<"${KERNELS:-prebuilt source}"
[[ -z ${1:-} ]] || kernels=("$1")
command -v modprobe >/dev/null || install kmod

if [[ -n ${BINARIES:-} ]]; then
    tests() {
        find "$BINARIES/build" -name "$1-*" -type f -executable -printf '%T@ %p\n' | sort --numeric-sort | tail -n1 | cut -d' ' -f2-
    }
else
    scripts/build.sh
    tests() {
        cargo test --release --locked --no-run --workspace --test "$1" 2>&1 | sed --quiet "s/.*Executable tests.*(\(.*\))/\1/p"
    }
fi
for name in mount clusters; do
    program=$(tests "$name") && [[ -n $program ]] || { echo "kernel: the test program '$name' was not built" >&2; exit 1; }
    cp "$program" "$work/$name"
done
cp "${BINARIES:-$CARGO_TARGET_DIR/release}"/{holdfast,vip-agent,holdfast-demo,holdfast-torture} "$work"
chmod 755 "$work"
cluster_tests=(
    filesystem::conformance::
    failover::a_cut_active_node_falls_silent_and_gives_the_address_up
    replication::streams::a_hole_beyond_4_tib_leaves_no_old_data
    replication::streams::a_standby_that_missed_a_stream_catches_up_although_the_file_was_changed
)
cat >"$work/init" <<END
#!/bin/bash
export PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin HOME=/tmp RUST_TEST_THREADS=1
mount -t proc proc /proc; mount -t sysfs sys /sys; mount -t devtmpfs dev /dev 2>/dev/null
mkdir -p /dev/pts /dev/shm; mount -t devpts pts /dev/pts; mount -t tmpfs shm /dev/shm
mount -t tmpfs run /run; mkdir -p /run/netns /run/lock; mount -t tmpfs tmp /tmp
[[ ! -d $work/modules ]] || modprobe --dirname "$work/modules" --all fuse loop ipv6 veth bridge sch_tbf sch_ingress cls_bpf
# The guest's disk hides the work directory.
mkdir /run/programs; mount --bind "$work" /run/programs; cd /run/programs
mount -t ext4 /dev/ubda /var/tmp && chmod 1777 /var/tmp
ip link set lo up
echo "kernel: Linux \$(uname -r)"
# From a process's second mount on glibc would zero fuser's buffers, 160 MiB: that takes seconds here. The daemon has jemalloc.
MALLOC_MMAP_THRESHOLD_=4194304 ./mount && ./clusters ${cluster_tests[*]} && ./holdfast-torture --minutes ${MINUTES:-4} && echo "kernel: all passed"
echo o >/proc/sysrq-trigger; sleep 10
END
chmod +x "$work/init"
# Each page of the guest is a mapping of its own.
((maps >= 4000000)) || sysctl --quiet --write vm.max_map_count=4000000
echo "kernel: running the mount tests, the system call comparison with ext4, a failover, a large file, and random operations with faults; each kernel takes ten minutes on an idle machine"
# The guest has one processor, and each of its system calls is a switch between two processes here: on one core that is cheaper.
core=$(taskset --cpu-list --pid $$ | grep --only-matching '[0-9]*$')
for name in "${kernels[@]}"; do
    kernel=$(scripts/guest-kernel.sh "$name")
    ln --symbolic --force --no-dereference "$kernel.modules" "$work/modules"
    truncate --size 8G "$work/disk"
    mkfs.ext4 -q -F "$work/disk"
    taskset --cpu-list "$core" "$kernel" mem=4G ubd0="$work/disk" root=/dev/root rootfstype=hostfs rootflags=/ ro quiet \
        init="$work/init" con=null con0=fd:0,fd:1 </dev/null 2>&1 | tee "$work/said" || true
    grep --quiet "kernel: all passed" "$work/said" || { echo "kernel: failed on $(basename "$kernel")" >&2; exit 1; }
done
