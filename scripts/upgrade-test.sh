#!/usr/bin/env bash
# Upgrades a cluster under load from the binaries of a commit to those of this tree.
# Usage: upgrade-test.sh COMMIT
set -euo pipefail
cd "$(dirname "$0")/.."
# shellcheck source=/dev/null
. scripts/env.sh

if ! commit=$(git rev-parse --quiet --verify "${1:-}^{commit}"); then
    echo "upgrade-test: FROM must name a commit of this repository; got '${1:-}'. docs/formats.md lists the releases." >&2
    exit 2
fi
needs_root_and_fuse upgrade-test
scripts/build.sh

old=$CARGO_TARGET_DIR/commits/$commit
if [[ ! -d $old ]]; then
    echo "upgrade-test: building $commit"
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

HOLDFAST_UPGRADE_FROM=$old cargo test --release --locked --workspace --test clusters -- --nocapture versions::upgrade::
