#!/usr/bin/env bash
# Compiles RocksDB into the directory that env.sh names, unless the library is already there. Both builds, clippy and all
# checkouts link that library.
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/env.sh

directory=$ROCKSDB_LIB_DIR
[[ ! -f $directory/librocksdb.a ]] || exit 0
mkdir --parents "$directory"
exec {lock}>"$directory/lock"
flock --nonblock "$lock" || { echo "rocksdb: waiting for another build to compile RocksDB"; flock "$lock"; }
[[ ! -f $directory/librocksdb.a ]] || exit 0

echo "rocksdb: compiling RocksDB, once for this machine; this takes about ten minutes on two cores"
# Without ROCKSDB_LIB_DIR, the crate's own build script chooses the sources and the flags.
unset ROCKSDB_LIB_DIR ROCKSDB_STATIC
output=$(CXX=${CXX:-$PWD/scripts/bin/holdfast-cxx} cargo build --locked --package librocksdb-sys --message-format=json-render-diagnostics |
    jq --raw-output 'select(.reason == "build-script-executed" and (.package_id | contains("librocksdb-sys"))) | .out_dir')
# Only a complete library gets the final name.
cp "$output/librocksdb.a" "$directory/partial"
sync "$directory/partial"
mv "$directory/partial" "$directory/librocksdb.a"
