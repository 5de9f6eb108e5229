#!/usr/bin/env bash
# Records the three stores and the archive of a release, and a store in the middle of a resync, for
# tests/tests/versions/released_store.rs.
# Usage: record-stores.sh BINARIES FIXTURE.tar.xz
set -euo pipefail
(($# == 2)) || { echo "usage: record-stores.sh BINARIES FIXTURE.tar.xz" >&2; exit 2; }
PATH=$(realpath "$1"):$PATH
work=$(mktemp --directory --tmpdir=/var/tmp holdfast-fixture-XXXXXX)
export HOLDFAST_LAB_DIR=$work/lab
trap 'holdfast-lab down && rm -rf "$work"' EXIT

wait_until() {
    until "$@" >/dev/null; do
        ((SECONDS < 120)) || { echo "record-stores: timed out waiting for $*" >&2; exit 1; }
        sleep 0.5
    done
}
is_archived() {
    holdfast-lab exec "$active" -- holdfast recordings list --json | jq --exit-status 'all(.recordings[]; .state == "archived")'
}

has_set_blocks_aside() {
    compgen -G "$work/lab/$standby/store/kept/*"
}
is_caught_up() {
    holdfast-lab exec "$active" -- holdfast check --quick
}

# A standby misses more than its log holds, and is killed once its resync has changed files.
holdfast-lab up --no-agent --log-mib 64
active=$(holdfast-lab status --json | jq --raw-output .active)
standby=$([[ $active == n1 ]] && echo n2 || echo n1)
mount=$HOLDFAST_LAB_DIR/$active/mnt
for number in {1..500}; do
    printf '%5000s' "before $number" >"$mount/$number"
done
wait_until is_caught_up
holdfast-lab kill "$standby"
for number in {1..500..2}; do
    printf after 1<>"$mount/$number"
    rm "$mount/$((number + 1))"
done
for _ in {1..24}; do
    dd if=<(yes churn) of="$mount/churn" bs=1M count=8 iflag=fullblock conv=notrunc,fsync status=none
done
holdfast-lab start "$standby" &
until has_set_blocks_aside >/dev/null; do
    ((SECONDS < 120)) || { echo "record-stores: the resync has not begun" >&2; exit 1; }
done
holdfast-lab kill "$standby"
wait
test -e "$work/lab/$standby/store/copying"
mv "$work/lab/$standby/store" "$work/resyncing"
cp "$work/lab/$standby/holdfast.toml" "$work/resyncing.toml"
holdfast-lab down
SECONDS=0

mkdir "$work/archive"
cat >"$work/settings.toml" <<END
store.path = "$work/{node}"
archive.url = "$work/archive"
recordings.keep_s = "36500d"
recordings.keep_replaced = true
END
holdfast-lab up --no-agent --log-mib 128 --settings "$work/settings.toml"
active=$(holdfast-lab status --json | jq --raw-output .active)
mount=$HOLDFAST_LAB_DIR/$active/mnt

mkdir "$mount/calls"
setfattr --name holdfast.class --value recordings "$mount/calls"
echo "only in the archive" >"$mount/calls/archived"
printf '%5000s' first >"$mount/calls/small"
printf '%100000s' first >"$mount/calls/large"
for name in small large; do
    echo second >"$mount/calls/new"
    mv "$mount/calls/new" "$mount/calls/$name"
done
wait_until is_archived
holdfast-lab exec "$active" -- holdfast recordings hold --reason "case 7" "$mount/calls/large"
holdfast-lab exec "$active" -- holdfast recordings hold --reason "case 8" "$mount/calls/large"
rm "$mount/calls/archived"
ln --symbolic calls/small "$mount/link"
setfattr --name user.caller --value 42 "$mount/calls/small"
# A checkpoint writes these records to RocksDB's own files.
for node in n1 n2 n3; do
    wait_until compgen -G "$work/$node/meta/*.sst"
done

# The nodes are killed after a large append, so their logs have bypass entries to replay.
dd if=<(yes stream) of="$mount/stream" bs=1M count=14 iflag=fullblock conv=fsync status=none
holdfast-lab exec "$active" -- holdfast check --quick
for node in n1 n2 n3; do
    wait_until test -e "$work/$node/placed"
    holdfast-lab kill "$node"
done
find "$work"/{n?,resyncing}/log -type f -exec fallocate --dig-holes {} \;
tar --create --xz --sparse --exclude 'meta/LOG*' --file "$2" --directory "$work" n1 n2 n3 archive resyncing resyncing.toml
