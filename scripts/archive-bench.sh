#!/usr/bin/env bash
# Measures the reindex and the audit of a slow archive. The arguments are those of tests/bench/archive.py.
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/env.sh

needs_root_and_fuse archive-bench
scripts/build.sh
PATH=$programs:$PATH exec python3 tests/bench/archive.py "$@"
