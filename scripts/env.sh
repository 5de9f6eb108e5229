# Sourced by the scripts, and by a shell in which you run cargo yourself.

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)

command -v cargo >/dev/null || PATH=$HOME/.cargo/bin:$PATH

cache=/var/cache/holdfast
((EUID == 0)) || cache=${XDG_CACHE_HOME:-$HOME/.cache}/holdfast

# scripts/tools.sh puts the programs here that the distribution lacks.
tools=$cache/tools
[[ :$PATH: == *:$tools/bin:* ]] || PATH=$tools/bin:$PATH

# Checkouts must not share a target directory. Cargo names a crate's files without the checkout's path and compares
# modification times, so it would take one checkout's objects for another's. The default is therefore not exported as
# CARGO_TARGET_DIR, which the scripts of another checkout would obey.
if ! printenv CARGO_TARGET_DIR | grep --quiet .; then
    unset CARGO_TARGET_DIR
    CARGO_TARGET_DIR=$root/target
    # Root's files in a user's checkout would keep that user from building.
    [[ -O $root ]] || CARGO_TARGET_DIR=$cache/checkouts/$(sha256sum <<<"$root" | cut --characters=-16)
fi
# This overrides cargo's configuration. An interactive shell may move on to another checkout.
[[ $- == *i* ]] || export CARGO_BUILD_TARGET_DIR=$CARGO_TARGET_DIR

# HOLDFAST_PROFILE=dev selects the quick build instead of the optimised one, and dist the packaged build.
profile=${HOLDFAST_PROFILE:-release}
programs=$CARGO_TARGET_DIR/${profile/dev/debug}
patched_programs=$CARGO_TARGET_DIR/patched/${profile/dev/debug}

# scripts/rocksdb.sh compiles one RocksDB library for the quick build, and one for the other two. The directory's name
# covers what the library depends on: the version, the features, the compiler and its flags.
ROCKSDB_LIB_DIR=$cache/rocksdb/$(
    {
        grep --after-context=1 --line-regexp 'name = "librocksdb-sys"' "$root/Cargo.lock"
        grep '^rocksdb = ' "$root/Cargo.toml"
        [[ $profile != dev ]] || grep '^librocksdb-sys.opt-level = ' "$root/Cargo.toml"
        echo "${CXX:-$(g++ --version 2>&1)} ${CXXFLAGS:-} ${RUSTFLAGS:-}"
    } | sha256sum | cut --characters=-16
)
export PATH ROCKSDB_LIB_DIR ROCKSDB_STATIC=1
# jemalloc's build reads this variable. It otherwise generates full debug information, whatever cargo's profile says.
if [[ $profile == dev ]]; then
    export EXTRA_CFLAGS=-g0
else
    unset EXTRA_CFLAGS
fi

# Copies the compiled dependencies, without this project's crates, into another profile directory of cargo.
copy_dependencies() {
    mkdir --parents "$1"
    (cd "$programs" && find build -mindepth 1 -maxdepth 1 ! -name 'holdfast*' ! -name 'vip-agent*' \
        -exec cp --archive --update --parents --target-directory "$1" {} +)
}

needs_root_and_fuse() {
    ((EUID == 0)) || { echo "$1: this creates network namespaces and mounts; run it as root" >&2; exit 1; }
    [[ -e /dev/fuse ]] || { echo "$1: /dev/fuse does not exist; run 'modprobe fuse'" >&2; exit 1; }
}
