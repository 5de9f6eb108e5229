#!/usr/bin/env bash
# Regenerates docs/cli.md from the --help texts of holdfast and vip-agent, and the list in docs/problems.md from the catalog.
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/env.sh

scripts/rocksdb.sh
cargo build --profile "$profile" --workspace --bin holdfast --locked
"$programs/holdfast" generate reference docs
