#!/usr/bin/env bash
# Runs real calls through six faults on a cluster on this machine, then verifies the calls and all acknowledged data.
# The arguments go to holdfast-demo; `--help` lists its other scenarios.
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/env.sh

needs_root_and_fuse demo
scripts/build.sh
echo
exec "$CARGO_TARGET_DIR/release/holdfast-demo" "$@"
