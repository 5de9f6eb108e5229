#!/usr/bin/env bash
# Builds a patched copy of the committed tree. The binaries go to $CARGO_TARGET_DIR-mutants/release, so that they are
# never taken for those of this tree.
# Usage: patched-build.sh CARGO_ARGUMENT... <PATCH
set -euo pipefail
cd "$(dirname "$0")/.."
# shellcheck source=/dev/null
. scripts/env.sh

# The dependencies that are already compiled are reused.
mkdir --parents "$CARGO_TARGET_DIR/release" "$CARGO_TARGET_DIR-mutants"
cp --archive --update "$CARGO_TARGET_DIR/release" "$CARGO_TARGET_DIR-mutants"
copy=$(mktemp --directory)
trap 'rm -rf "$copy"' EXIT
# Each file gets the current time, so cargo compiles this project's crates again.
git archive HEAD | tar --extract --touch --directory "$copy"
cd "$copy"
git apply
# Without --workspace the dependencies would get other features and be compiled again.
CARGO_TARGET_DIR=$CARGO_TARGET_DIR-mutants cargo build --release --locked --workspace "$@"
