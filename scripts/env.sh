# Sourced by the Makefile's commands and by the scripts: one target folder and one compiler cache for all of them.
# RocksDB takes minutes to compile, so what was built must outlive a checkout.

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
shared=/var/cache/holdfast

command -v cargo >/dev/null || PATH=$HOME/.cargo/bin:$PATH

if [[ -z ${CARGO_TARGET_DIR:-} ]]; then
    CARGO_TARGET_DIR=$root/target
    [[ -w $shared/target ]] && CARGO_TARGET_DIR=$shared/target
fi
if command -v ccache >/dev/null; then
    : "${CC:=ccache gcc}"
    [[ -w $shared/ccache ]] && : "${CCACHE_DIR:=$shared/ccache}"
    export CC ${CCACHE_DIR:+CCACHE_DIR}
fi
# CXX is a bare name, because cargo compiles RocksDB again when its value changes, as a path would with the checkout.
PATH=$root/scripts/bin:$PATH
: "${CXX:=holdfast-cxx}"
export PATH CXX CARGO_TARGET_DIR
# Another checkout may have another commit; see commit/src/lib.rs.
export HOLDFAST_CHECKOUT=$root

needs_root_and_fuse() {
    ((EUID == 0)) || { echo "$1: this creates network namespaces and mounts; run it as root" >&2; exit 1; }
    [[ -e /dev/fuse ]] || { echo "$1: /dev/fuse does not exist; run 'modprobe fuse'" >&2; exit 1; }
}
