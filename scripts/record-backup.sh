#!/usr/bin/env bash
# Records a restic repository with one backup of a release, for tests/tests/versions/released_backup.rs. JOB is that
# release's deploy/backup/holdfast-backup. With RECORDS, it also copies the register, the marker of a restore and the
# records of a restore and a drill into that directory.
# Usage: record-backup.sh BINARIES JOB FIXTURE.tar.xz [RECORDS]
set -euo pipefail
(($# >= 3)) || { echo "usage: record-backup.sh BINARIES JOB FIXTURE.tar.xz [RECORDS]" >&2; exit 2; }
PATH=$(realpath "$1"):$PATH
work=$(mktemp --directory --tmpdir=/var/tmp holdfast-fixture-XXXXXX)
export HOLDFAST_LAB_DIR=$work/lab RESTIC_REPOSITORY=$work/repository RESTIC_CACHE_DIR=$work/cache RESTIC_PASSWORD=test
trap 'holdfast-lab down && rm -rf "$work"' EXIT

cat >"$work/unit.toml" <<'END'
[[unit]]
name = "pbx"
start = ["/bin/sh", "-c", "echo $$ >{dir}/pbx.pid; exec python3 -m http.server --directory /var/empty 5060"]
stop = ["/bin/sh", "-c", "kill $(cat {dir}/pbx.pid)"]
status = ["/bin/sh", "-c", "kill -0 $(cat {dir}/pbx.pid)"]
health_tcp = "127.0.0.1:5060"
END
holdfast-lab up --log-mib 64 --unit-file "$work/unit.toml"
active=$(holdfast-lab status --json | jq --raw-output .active)
node=$HOLDFAST_LAB_DIR/$active
on_active() {
    holdfast-lab exec "$active" -- "$@"
}

mkdir "$node/mnt/calls"
setfattr --name holdfast.class --value recordings "$node/mnt/calls"
echo "a recording" >"$node/mnt/calls/first"
setfattr --name user.caller --value 42 "$node/mnt/calls/first"
echo "a setting" >"$node/mnt/settings"
ln --symbolic calls/first "$node/mnt/link"
restic init
on_active /bin/sh "$(realpath "$2")"
tar --create --xz --file "$3" --directory "$work" repository
(($# == 4)) || exit 0

records=$4
mkdir --parents "$records"
# A record exists only while its procedure runs, so this keeps the last one that it sees.
copy_records() {
    while [[ -d $node ]]; do
        for file in "$node"/procedures/*.json; do
            record=$(cat "$file") && echo "$record" >"$records/${file##*/}"
        done
        marker=$(getfattr --only-values --name trusted.holdfast.restore "$node/mnt") && echo "$marker" >"$records/marker.json"
        sleep 0.05
    done 2>/dev/null
}
copy_records &
echo "changed" >"$node/mnt/settings"
on_active holdfast backup restore --yes --work-dir "$work"
on_active holdfast drill --all --yes
install --mode 644 "$node/store/orders.json" "$records"
