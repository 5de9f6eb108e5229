#!/usr/bin/env bash
# Builds a patched copy of the committed tree. The binaries go to $patched_programs of env.sh, so that they are
# never taken for those of this tree.
# Usage: patched-build.sh CARGO_ARGUMENT... <PATCH
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/env.sh

scripts/rocksdb.sh
# The dependencies that are already compiled are reused.
mkdir --parents "$programs"/{.fingerprint,build,deps}
copy_dependencies "$patched_programs"
copy=$(mktemp --directory)
trap 'rm -rf "$copy"' EXIT
# Each file gets the current time, so cargo compiles this project's crates again.
git archive HEAD | tar --extract --touch --directory "$copy"
cd "$copy"
git apply
# Without --workspace the dependencies would get other features and be compiled again.
cargo build --target-dir "$(dirname "$patched_programs")" --profile "$profile" --locked --workspace "$@"
