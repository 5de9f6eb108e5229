#!/usr/bin/env bash
# Compiles RocksDB into the directory that env.sh names, unless the library is already there. All checkouts link that
# library.
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/env.sh

directory=$ROCKSDB_LIB_DIR
[[ ! -f $directory/librocksdb.a ]] || exit 0
mkdir --parents "$directory"
exec {lock}>"$directory/lock"
flock --nonblock "$lock" || { echo "rocksdb: waiting for another build to compile RocksDB"; flock "$lock"; }
[[ ! -f $directory/librocksdb.a ]] || exit 0

if [[ $profile == dev ]]; then
    echo "rocksdb: compiling RocksDB for the quick build, once for this machine; this takes about six minutes on two cores"
else
    echo "rocksdb: compiling the optimised RocksDB, once for this machine; this takes about twelve minutes on two cores"
    profile=release
fi
# Without ROCKSDB_LIB_DIR, the crate's own build script chooses the sources and the flags.
unset ROCKSDB_LIB_DIR ROCKSDB_STATIC
export CXX=${CXX:-$PWD/scripts/bin/holdfast-cxx}
output=$(cargo build --profile "$profile" --locked --package librocksdb-sys --message-format=json-render-diagnostics |
    jq --raw-output 'select(.reason == "build-script-executed" and (.package_id | contains("librocksdb-sys"))) | .out_dir')
# Only a complete library gets the final name.
cp "$output/librocksdb.a" "$directory/partial"
sync "$directory/partial"
mv "$directory/partial" "$directory/librocksdb.a"
