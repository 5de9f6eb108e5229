#!/usr/bin/env bash
# Upgrades a cluster under load from the binaries of a commit to those of this tree.
# Usage: upgrade-test.sh COMMIT
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/env.sh

needs_root_and_fuse upgrade-test
old=$(scripts/build-commit.sh "${1:-}")

tests=(versions::upgrade:: site_of_an_earlier_release)
HOLDFAST_UPGRADE_FROM=$old cargo test --profile "$profile" --locked --workspace --test clusters -- --nocapture "${tests[@]}"
