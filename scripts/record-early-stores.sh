#!/usr/bin/env bash
# Records plain stores of a release for tests/tests/versions/released_store.rs. It needs no archive, so it also works
# with the early build of 0.1.0. With --alone, it records only the store of n1, killed while that node serves alone.
# Usage: record-early-stores.sh BINARIES FIXTURE.tar.xz [--alone]
set -euo pipefail
(($# >= 2)) || { echo "usage: record-early-stores.sh BINARIES FIXTURE.tar.xz [--alone]" >&2; exit 2; }
PATH=$(realpath "$1"):$PATH
work=$(mktemp --directory --tmpdir=/var/tmp holdfast-fixture-XXXXXX)
export HOLDFAST_LAB_DIR=$work/lab
trap 'holdfast-lab down && rm -rf "$work"' EXIT

wait_until() {
    until "$@" >/dev/null; do
        ((SECONDS < 180)) || { echo "record-early-stores: timed out waiting for $*" >&2; exit 1; }
        sleep 0.5
    done
}

nodes=(n1 n2 n3)
holdfast-lab up --no-agent --log-mib 64
active=$(holdfast-lab status --json | jq --raw-output .active)
mount=$HOLDFAST_LAB_DIR/$active/mnt
mkdir "$mount/calls"
printf '%100000s' first >"$mount/calls/large"
ln --symbolic calls/large "$mount/link"
setfattr --name user.caller --value 42 "$mount/calls/large"
# A checkpoint writes these records to RocksDB's own files, and the next write is only in the log.
for node in "${nodes[@]}"; do
    wait_until compgen -G "$work/lab/$node/store/meta/*.sst"
done
dd if=<(echo before) of="$mount/before" conv=fsync status=none
holdfast-lab exec "$active" -- holdfast check
for node in "${nodes[@]}"; do
    holdfast-lab kill "$node"
done

if [[ ${3:-} == --alone ]]; then
    nodes=(n1)
    printf 'yes\nlab\n' | holdfast-lab exec n1 -- holdfast recover --alone --config "$work/lab/n1/holdfast.toml"
    holdfast-lab start n1
    wait_until mountpoint --quiet "$work/lab/n1/mnt"
    wait_until touch "$work/lab/n1/mnt/alone"
    dd if=<(echo alone) of="$work/lab/n1/mnt/alone" conv=fsync status=none
    holdfast-lab kill n1
fi
for node in "${nodes[@]}"; do
    mv "$work/lab/$node/store" "$work/$node"
done
find "$work"/n?/log -type f -exec fallocate --dig-holes {} \;
tar --create --xz --sparse --exclude 'meta/LOG*' --file "$2" --directory "$work" "${nodes[@]}"
