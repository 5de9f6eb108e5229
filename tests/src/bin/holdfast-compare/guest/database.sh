#!/bin/bash
# Measures PostgreSQL below a directory, and prints a line for each workload: its name and its figure.
# Usage: database.sh DIRECTORY SECONDS [again]
# With `again`, it measures only the commits, in the database that an earlier call has left.
set -euo pipefail
data=$1/postgresql/speed
grown=/mnt/grown
seconds=$2
for bin in /usr/lib/postgresql/*/bin; do :; done
export PGHOST=/tmp PGDATABASE=postgres
cd /
trap '(($? == 0)) || { tail /tmp/speed.log; journalctl --no-pager --lines 40; }' EXIT

as_postgres() { setpriv --reuid=postgres --regid=postgres --clear-groups "$bin/$1" "${@:2}"; }
# The settings are those of the Kamailio profile.
control() {
    as_postgres pg_ctl --silent --timeout 600 --log /tmp/speed.log \
        --options '-c listen_addresses= -c recovery_init_sync_method=syncfs -c max_wal_size=64MB -k /tmp' --pgdata "$@"
}

measure_commits() {
    local clients
    for clients in 1 8; do
        as_postgres pgbench --no-vacuum --client "$clients" --time "$seconds" | sed --quiet "s/^tps = \([0-9.]*\).*/commits-$clients \1/p"
    done
}

if [[ ${3:-} == again ]]; then
    # The first call had the tables in the cache from their copy, and has dropped the cache since.
    find "$data/base" -type f -exec cat {} + >/dev/null
    control "$data" start
    measure_commits
    control "$data" stop
    exit
fi

# The database is created on the third disk, which is local and therefore faster, and then copied.
mkfs.xfs -q /dev/ubdc
mount /dev/ubdc /mnt
install --directory --owner postgres --mode 700 "$grown"
as_postgres initdb --no-sync --no-locale --auth trust --pgdata "$grown" >/dev/null
control "$grown" start
as_postgres pgbench --quiet --initialize --init-steps dtGvp --scale 20 2>/dev/null
control "$grown" stop
install --directory --owner postgres "$1/postgresql"
cp --archive --reflink=never "$grown" "$data"
sync --file-system "$data"

control "$data" start
measure_commits

# The same number of transactions precedes every crash.
as_postgres psql --quiet --command CHECKPOINT
as_postgres pgbench --no-vacuum --client 8 --transactions 250 >/dev/null
control "$data" --mode immediate stop
sync
echo 3 >/proc/sys/vm/drop_caches
began=$EPOCHREALTIME
control "$data" start
as_postgres psql --quiet --command 'INSERT INTO pgbench_history DEFAULT VALUES'
awk "BEGIN { print \"start\", $EPOCHREALTIME - $began }"
control "$data" stop
