#!/usr/bin/env bash
# Provides a user-mode Linux kernel for kernel.sh and compare.sh, and prints its path. Its modules, if it has any, are in PATH.modules.
# Usage: guest-kernel.sh prebuilt | source | debian-SUITE | DIRECTORY
#   prebuilt    unpacks the distribution's user-mode-linux package: Linux 6.1 on Debian 12
#   source      compiles the distribution's source package: Linux 6.12 on Debian 12, and 6.8 on Ubuntu 24.04
#   debian-SUITE  unpacks the user-mode-linux package of that Debian suite, with the C library that it needs
#   DIRECTORY   compiles the kernel source in that directory
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/env.sh

fail() { echo "kernel: $*" >&2; exit 1; }

# Every other option is off, which shortens the build.
options=(
    64BIT BINFMT_ELF BINFMT_SCRIPT STDERR_CONSOLE NULL_CHAN MCONSOLE MAGIC_SYSRQ HIGH_RES_TIMERS NO_HZ_IDLE
    SYSVIPC POSIX_MQUEUE NAMESPACES NET_NS PID_NS USER_NS UTS_NS IPC_NS CGROUPS MEMCG BPF_SYSCALL SECCOMP
    BLK_DEV BLK_DEV_UBD BLK_DEV_LOOP BLK_DEV_WRITE_MOUNTED DEVTMPFS HOSTFS FUSE_FS INOTIFY_USER
    EXT4_FS EXT4_FS_POSIX_ACL EXT4_FS_SECURITY TMPFS TMPFS_XATTR TMPFS_POSIX_ACL
    NET INET IPV6 PACKET UNIX INET_DIAG UNIX_DIAG NETDEVICES NET_CORE VETH BRIDGE
    NET_SCHED NET_SCH_TBF NET_SCH_INGRESS NET_CLS_ACT NET_CLS_BPF
)

unpack() {
    (cd "$work" && apt-get download --quiet "$name" >/dev/null 2>&1 && dpkg --extract "$name"*.deb package) ||
        fail "cannot download the package $name; run 'apt-get update'"
}

# The vDSO of a recent user-mode Linux lacks getcpu, so rustix panics at its first look at the clock. rustix ignores a vDSO with
# an unknown ABI version, and makes the system calls that this one would make too. Nothing else reads that byte.
hide_vdso_from_rustix() {
    local offset
    LC_ALL=C grep --text --byte-offset --only-matching --perl-regexp '\x7fELF(?=\x02\x01\x01\x00{9}\x03\x00)' "$1" | cut --delimiter=: --fields=1 |
        while read -r offset; do
            printf '\1' | dd of="$1" bs=1 seek=$((offset + 8)) conv=notrunc status=none
        done
}

compile() {
    echo "kernel: building $name; this takes about ten minutes"
    DEBIAN_FRONTEND=noninteractive apt-get install --quiet --yes --no-install-recommends bc bison cpio flex >/dev/null
    printf 'CONFIG_%s=y\n' "${options[@]}" >"$work/options"
    local make=(make --silent --directory "$1" ARCH=um)
    if ! { "${make[@]}" KCONFIG_ALLCONFIG="$work/options" allnoconfig && "${make[@]}" -j"$(nproc)" linux; } &>"$work/log"; then
        tail -n 20 "$work/log"
        fail "the build failed"
    fi
    cp "$1/linux" "$kernel"
}

case $1 in
prebuilt) name=user-mode-linux ;;
debian-*) name=$1 ;;
source)
    name=$(apt-cache pkgnames linux-source-6 | grep --extended-regexp '^linux-source-6\.(8\.0|12)$' | sort --version-sort | head -n1) ||
        fail "no package has the source of Linux 6.8 or 6.12; set SOURCE to a directory that has it"
    ;;
*)
    [[ -f $1/Kconfig ]] || fail "expected 'prebuilt', 'source', 'debian-SUITE' or a directory with a kernel's source; got '$1'"
    name=$(basename "$(realpath "$1")")
    ;;
esac
kernel=$CARGO_TARGET_DIR/kernel/$name

if [[ ! -x $kernel ]]; then
    work=$(mktemp --directory --tmpdir=/var/tmp holdfast-kernel-XXXXXX)
    trap 'rm -rf "$work"' EXIT
    mkdir --parents "$CARGO_TARGET_DIR/kernel"
    case $1 in
    prebuilt)
        unpack
        mkdir --parents "$kernel.modules/lib"
        cp --archive "$work/package/usr/lib/uml/modules" "$kernel.modules/lib"
        cp "$work/package/usr/bin/linux.uml" "$kernel"
        ;;
    debian-*)
        DEBIAN_FRONTEND=noninteractive apt-get install --quiet --yes patchelf >/dev/null
        scripts/debian-packages.sh "${1#debian-}" "$work/package" user-mode-linux libc6
        mkdir --parents "$kernel.modules/lib" "$kernel.libc"
        cp --archive "$work/package/usr/lib/uml/modules" "$kernel.modules/lib"
        cp --archive "$work"/package/usr/lib/x86_64-linux-gnu/*.so* "$kernel.libc"
        hide_vdso_from_rustix "$work/package/usr/bin/linux.uml"
        patchelf --set-interpreter "$kernel.libc/ld-linux-x86-64.so.2" --set-rpath "$kernel.libc" "$work/package/usr/bin/linux.uml"
        cp "$work/package/usr/bin/linux.uml" "$kernel"
        ;;
    source)
        unpack
        tar --extract --directory "$work" --file "$(find "$work/package/usr/src" -name '*.tar.*' -print -quit)"
        compile "$(find "$work" -maxdepth 1 -name 'linux-source-*' -type d)"
        ;;
    *) compile "$1" ;;
    esac
fi >&2
echo "$kernel"
