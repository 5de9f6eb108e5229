#!/usr/bin/env bash
# Builds the Debian package for the full suite, as DIRECTORY/holdfast.deb, and unpacks it there. DIRECTORY/usr/bin also
# gets links to the quickly built programs of the tests, which a lab expects beside the product's.
# Usage: stage-package.sh DIRECTORY
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/env.sh

directory=$1
scripts/package.sh --output "$directory/holdfast.deb"
rm --recursive --force "${directory:?}/usr"
dpkg-deb --extract "$directory/holdfast.deb" "$directory"
ln --symbolic --relative --target-directory "$directory/usr/bin" "$CARGO_TARGET_DIR"/debug/holdfast-{demo,lab}
