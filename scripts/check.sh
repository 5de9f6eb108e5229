#!/usr/bin/env bash
# Formatting, lints and, where cargo-deny is installed, licences and advisories.
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/env.sh

echo "check: format"
cargo fmt --check
cargo fmt --check --manifest-path fuzz/Cargo.toml
echo "check: lints"
cargo clippy --release --locked --workspace --all-targets -- -D warnings
echo "check: what the fuzzers are built from, without RocksDB"
CARGO_TARGET_DIR=$CARGO_TARGET_DIR-fuzz RUSTFLAGS="--cfg fuzzing" cargo check --manifest-path fuzz/Cargo.toml --release --locked
echo "check: deliberate bugs, and builds to compare with"
for patch in tests/mutations.patch tests/builds/*.patch; do
    git apply --check "$patch" || { echo "check: $patch no longer fits what it changes: make it anew"; exit 1; }
done
if command -v cargo-deny >/dev/null; then
    echo "check: licences, advisories, bans"
    cargo deny --locked check
else
    echo "check: cargo-deny isn't installed, so deny.toml isn't checked (\`cargo install --locked cargo-deny\`)"
fi
echo "check: good"
