#!/usr/bin/env bash
# What the digest costs that the replicas compare all the time: two clusters on this machine under the same loads, by turns, one
# of them with daemons that compute none (tests/builds/without_digest.patch).
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/env.sh

needs_root_and_fuse digest
scripts/build.sh
echo "digest: building the daemons without the digest"
scripts/patched-build.sh --bins <tests/builds/without_digest.patch
echo
"$CARGO_TARGET_DIR/release/holdfast-bench" builds --other "$patched_programs" --target 0.97 "$@"
