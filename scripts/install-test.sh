#!/usr/bin/env bash
# Installs the last commit with `cargo install --git`, and runs a failover drill with the installed programs.
# Usage: install-test.sh [OPTIONS FOR CARGO INSTALL]
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/env.sh

needs_root_and_fuse install-test
work=$(mktemp --directory --tmpdir=/var/tmp holdfast-install-XXXXXX)
lab() { "$work/bin/holdfast-lab" "$1" --dir "$work/lab" "${@:2}"; }
trap '[[ ! -d $work/lab ]] || lab down; rm -rf --one-file-system "$work"' EXIT

# The lab runs the programs in its own directory. It is not under test, so its quick build is enough.
HOLDFAST_PROFILE=dev scripts/build.sh holdfast-lab
install -D --target-directory "$work/bin" "$CARGO_TARGET_DIR/debug/holdfast-lab"
# A user has no prebuilt RocksDB.
unset ROCKSDB_LIB_DIR ROCKSDB_STATIC
commit=$(git rev-parse HEAD)
CXX=$root/scripts/bin/holdfast-cxx cargo install --locked --root "$work" --git "file://$PWD" --rev "$commit" "$@" \
    holdfast vip-agent holdfast-calls
for program in holdfast vip-agent; do
    "$work/bin/$program" --version | grep --fixed-strings "(${commit:0:7}"
done

lab up --log-mib 64
for node in n1 n2 n3; do
    lab exec n1 -- holdfast wait --node "$node" --timeout 1m
done
lab exec n1 -- holdfast drill --yes
