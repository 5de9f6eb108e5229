#!/usr/bin/env bash
# Builds a patched copy of the working tree. The binaries go to $patched_programs of env.sh, so that they are
# never taken for those of this tree.
# Usage: patched-build.sh CARGO_ARGUMENT... <PATCH
# With TESTS_OF=PACKAGE, it builds that package's unit tests instead.
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/env.sh

scripts/rocksdb.sh
# The dependencies that are already compiled are reused.
mkdir --parents "$programs/build"
copy_dependencies "$patched_programs"
copy=$(mktemp --directory)
trap 'rm -rf "$copy"' EXIT
# Each file gets the current time, so cargo compiles this project's crates again.
git ls-files -z --cached --others --exclude-standard | tar --create --null --files-from - --ignore-failed-read |
    tar --extract --touch --directory "$copy"
cd "$copy"
git apply
# Without --workspace the dependencies would get other features and be compiled again.
command=(build --workspace)
# The second package has the same effect on the features; see its manifest.
[[ -z ${TESTS_OF:-} ]] || command=(test --no-run --lib --package "$TESTS_OF" --package holdfast-compatibility)
cargo "${command[@]}" --target-dir "$(dirname "$patched_programs")" --profile "$profile" --locked "$@"
