#!/usr/bin/env bash
# Regenerates docs/cli.md from the --help texts of holdfast and vip-agent.
set -euo pipefail
cd "$(dirname "$0")/.."
# shellcheck source=/dev/null
. scripts/env.sh

cargo build --release --workspace --bin holdfast --locked
"$CARGO_TARGET_DIR/release/holdfast" generate reference docs
