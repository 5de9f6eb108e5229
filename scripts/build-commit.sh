#!/usr/bin/env bash
# Builds this tree, and the binaries and the package of a commit. Prints the directory of those, which is kept for later runs.
# Usage: build-commit.sh COMMIT
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/env.sh

if ! commit=$(git rev-parse --quiet --verify "${1:-}^{commit}"); then
    echo "build: FROM or AGAINST must name a commit of this repository; got '${1:-}'. docs/internals/formats.md lists the releases." >&2
    exit 2
fi
scripts/build.sh holdfast vip-agent holdfast-lab >&2

output=$(basename "$programs")
old=$CARGO_TARGET_DIR/commits/$commit/$output
if [[ ! -f $old/holdfast.deb ]]; then
    echo "build: building $commit" >&2
    # The work directory is outside the checkout, whose cargo configuration would otherwise apply.
    work=$(mktemp --directory --tmpdir=/var/tmp holdfast-commit-XXXXXX)
    trap 'rm -rf "$work"' EXIT
    mkdir --parents "$old.new"
    # A copy of the compiled dependencies saves building them and leaves this tree's binaries alone.
    copy_dependencies "$work/target/$output"
    # Each file gets the current time, so cargo compiles this project's crates again.
    git archive "$commit" | tar --extract --touch --directory "$work"
    # The commit may have no quick build, or one with other settings.
    sed --quiet '/^\[profile.dev\]/,$p' Cargo.toml >"$work/quick.toml"
    cd "$work"
    # Another version of RocksDB needs its own library.
    grep --quiet --fixed-strings "$(grep '^rocksdb = ' "$root/Cargo.toml")" Cargo.toml || unset ROCKSDB_LIB_DIR
    cargo build --config quick.toml --profile "$profile" --locked --workspace --target-dir target \
        --bin={holdfast,vip-agent,holdfast-lab}
    cp "target/$output"/{holdfast,vip-agent,holdfast-lab} "$old.new"
    scripts/package.sh "$old.new" "$old.new/holdfast.deb" >&2
    rm --recursive --force "$old"
    mv "$old.new" "$old"
fi
echo "$old"
