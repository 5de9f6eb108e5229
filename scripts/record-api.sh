#!/usr/bin/env bash
# Records the public Rust items of a release, with their signatures, as code that the tests compile. It leaves out
# what the other records have already.
# Usage: record-api.sh COMMIT
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/env.sh

(($# == 1)) || { echo "usage: record-api.sh COMMIT" >&2; exit 2; }
commit=$(git rev-parse --short=7 --verify "$1^{commit}")
record=tests/compatibility/tests/released/$commit.rs
work=$(mktemp --directory)
trap 'rm -rf "$work"' EXIT

git archive "$commit" | tar --extract --touch --directory "$work"
# Rustdoc's JSON is not a stable interface. scripts/api/ reads that of Rust 1.95.
rm -rf "$CARGO_TARGET_DIR/api/doc"
sed --quiet '/^\[profile.dev\]/,$p' Cargo.toml >"$work/quick.toml"
RUSTC_BOOTSTRAP=1 RUSTDOCFLAGS='-Z unstable-options --output-format json --document-hidden-items --cap-lints allow' \
    cargo doc --manifest-path "$work/Cargo.toml" --target-dir "$CARGO_TARGET_DIR/api" --locked --no-deps --lib \
    --config "$work/quick.toml" --workspace
rm --force "$CARGO_TARGET_DIR"/api/doc/holdfast_{tests,simulation,commit,fake_docker}.json
python3 -B scripts/api/record.py "$CARGO_TARGET_DIR/api/doc" "$commit" "$(dirname "$record")" >"$work/record"
mv "$work/record" "$record"
echo "record-api: wrote $record; name it in main.rs there"
