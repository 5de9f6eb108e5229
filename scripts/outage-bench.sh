#!/usr/bin/env bash
# Measures how long `holdfast migrate`, failovers and `holdfast leave` keep an Asterisk on booted machines from answering.
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/env.sh

needs_root_and_fuse outage-bench
scripts/build.sh
exec cargo test --profile "$profile" --locked --workspace --test clusters -- --ignored --nocapture guides::outage::
