#!/usr/bin/env bash
# Builds this tree and the binaries of a commit, and prints the directory of the latter. They are kept for later runs.
# Usage: build-commit.sh COMMIT
set -euo pipefail
cd "$(dirname "$0")/.."
# shellcheck source=/dev/null
. scripts/env.sh

if ! commit=$(git rev-parse --quiet --verify "${1:-}^{commit}"); then
    echo "build: FROM or AGAINST must name a commit of this repository; got '${1:-}'. docs/formats.md lists the releases." >&2
    exit 2
fi
scripts/build.sh >&2

old=$CARGO_TARGET_DIR/commits/$commit
if [[ ! -d $old ]]; then
    echo "build: building $commit" >&2
    # The work directory is outside the checkout, whose cargo configuration would otherwise apply.
    work=$(mktemp --directory --tmpdir=/var/tmp holdfast-commit-XXXXXX)
    trap 'rm -rf "$work"' EXIT
    mkdir --parents "$work/target/release" "$old.new"
    # A copy of the compiled dependencies saves building RocksDB and leaves this tree's binaries alone.
    cp --archive "$CARGO_TARGET_DIR"/release/{.fingerprint,build,deps} "$work/target/release"
    # Each file gets the current time, so cargo compiles this project's crates again.
    git archive "$commit" | tar --extract --touch --directory "$work"
    (cd "$work" && cargo build --release --locked --workspace --target-dir target --bin={holdfast,vip-agent,holdfast-lab})
    cp "$work"/target/release/{holdfast,vip-agent,holdfast-lab} "$old.new"
    mv "$old.new" "$old"
fi
echo "$old"
