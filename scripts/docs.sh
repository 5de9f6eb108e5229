#!/usr/bin/env bash
# Regenerates docs/cli.md from the --help texts of holdfast and vip-agent.
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/env.sh

scripts/rocksdb.sh
cargo build --profile "$profile" --workspace --bin holdfast --locked
"$programs/holdfast" generate reference docs
