#!/usr/bin/env bash
# Puts an Asterisk site on three booted machines through seeded administration and faults.
# docs/internals/testing.md describes the variables SEED, EVENTS, ONLY and PACKAGE.
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/env.sh

needs_root_and_fuse year
HOLDFAST_PACKAGE=${PACKAGE:+$(realpath --canonicalize-existing "$PACKAGE")}
export HOLDFAST_PACKAGE HOLDFAST_YEAR_SEED=${SEED:-$SRANDOM} HOLDFAST_YEAR_EVENTS=${EVENTS:-60} HOLDFAST_YEAR_ONLY=${ONLY:-}
scripts/build.sh
exec cargo test --profile "$profile" --locked --workspace --test clusters -- --nocapture guides::year::ordinary_operation
