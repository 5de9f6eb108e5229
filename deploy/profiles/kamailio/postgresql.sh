#!/bin/sh
# Runs, probes or upgrades PostgreSQL, in which Kamailio keeps subscribers, registrations and dialogs.
# Usage: postgresql.sh start|probe|check|version|upgrade
set -eu
# shellcheck source=/dev/null
. "${0%/*}/settings.sh"

data=${STATE_DIR:?set HOLDFAST_MOUNT to the mount}/postgresql/data
new=$data.new
old=$data.old
# The wrappers in /usr/bin start Perl, which is too slow for a probe.
for newest in /usr/lib/postgresql/*/bin/postgres; do :; done
bin=${newest%/postgres}

fail() {
    echo "$*" >&2
    exit 1
}

as_postgres() {
    setpriv --reuid=postgres --regid=postgres --clear-groups "$@"
}

# Runs the SQL on standard input in the database $2 of the stopped cluster $1.
run_sql() {
    as_postgres "$bin/postgres" --single -F -j -c exit_on_error=on -D "$1" "$2" >/dev/null
}

begin_cluster() {
    install -d -o postgres -g postgres -m 700 "${data%/*}"
    # Below that directory, root would follow the links of the user postgres.
    as_postgres rm -rf "$new"
    as_postgres "$bin/initdb" --no-sync --auth-local=peer --auth-host=reject --encoding=UTF8 --locale=C \
        --pgdata="$new" >/dev/null
    # After a failover, PostgreSQL rewrites every page that has changed since its last checkpoint before it accepts a
    # connection. This bounds their number.
    as_postgres sed -i 's/^max_wal_size = .*/max_wal_size = 64MB/' "$new/postgresql.conf"
}

# The cluster gets its final name last, so that a failover leaves no incomplete one.
finish_cluster() {
    as_postgres "$bin/initdb" --sync-only --pgdata="$new" >/dev/null
    as_postgres mv --no-target-directory "$new" "$data"
    sync "${data%/*}"
}

refuse_unfinished_upgrade() {
    [ -d "$data" ] || [ ! -e "$old" ] ||
        fail "an upgrade is running or was interrupted; if none is running, rename $old to $data"
}

create_cluster() {
    refuse_unfinished_upgrade
    begin_cluster
    printf 'CREATE ROLE kamailio LOGIN;\n\nCREATE DATABASE kamailio OWNER kamailio;\n' | run_sql "$new" postgres
    schema=$(cd /usr/share/kamailio/postgres && cat standard-create.sql auth_db-create.sql usrloc-create.sql dialog-create.sql)
    printf 'SET ROLE kamailio;\n\n%s\n' "$schema" | run_sql "$new" kamailio
    finish_cluster
}

# A crash recovery writes all replayed pages before it accepts a connection. A standby does so after its promotion, but
# first copies a whole segment of the log. That pays only if there is more than one segment to replay.
recovers_sooner_as_standby() {
    # A failover has interrupted the last promotion.
    [ ! -e "$data/standby.signal" ] || return 0
    control=$(as_postgres env LC_ALL=C "$programs/pg_controldata" "$data")
    ! echo "$control" | grep --quiet --extended-regexp 'cluster state: +shut down$|wal_level setting: +minimal$' || return 1
    first=$(echo "$control" | sed --quiet 's/^.*REDO WAL file: *//p')
    later=$(cd / && as_postgres find "$data/pg_wal/" -maxdepth 1 -type f -newer "$data/pg_wal/$first" ! -name '*.*' -printf x)
    [ "${#later}" -gt 1 ]
}

start() {
    [ -d "$data" ] || create_cluster
    version=$(as_postgres cat "$data/PG_VERSION")
    # Holdfast runs this unit on one node at a time, so a lock file can only be stale. The process id in it may belong to
    # an unrelated process here, and PostgreSQL would then refuse to start.
    as_postgres rm -f "$data/postmaster.pid"
    programs=/usr/lib/postgresql/$version/bin
    # One syncfs before a recovery takes the place of a thousand fsync calls, which would delay new calls by seconds.
    set -- -c recovery_init_sync_method=syncfs
    # Each page that is read ahead costs the mount a request of its own.
    [ "$version" -lt 15 ] || set -- "$@" -c recovery_prefetch=off
    # A standby runs `restore_command` when it needs more of the log, and replays all that it has before its promotion.
    if recovers_sooner_as_standby; then
        as_postgres touch "$data/standby.signal"
        set -- "$@" -c hot_standby=off -c "restore_command=$programs/pg_ctl promote --no-wait --pgdata=. >/dev/null 2>&1; exit 1"
    fi
    # With its own IPC namespace, the server leaves no shared memory behind when it is killed.
    exec unshare --ipc setpriv --reuid=postgres --regid=postgres --clear-groups "$programs/postgres" -D "$data" \
        -c listen_addresses= -c unix_socket_directories="$PGHOST" -c dynamic_shared_memory_type=sysv "$@"
}

# Prints a line if Kamailio could not connect. PostgreSQL keeps a few connections for its superuser, who counts the others.
check() {
    as_postgres "$bin/psql" --no-psqlrc --no-password --tuples-only --no-align --dbname=postgres <<'END'
\set ON_ERROR_STOP on
SELECT 'PostgreSQL has no free connection. Find their users in pg_stat_activity, or raise max_connections.'
FROM pg_stat_activity WHERE backend_type = 'client backend'
HAVING count(*) > current_setting('max_connections')::int - current_setting('superuser_reserved_connections')::int
    - coalesce(current_setting('reserved_connections', true)::int, 0)
END
}

# Prints the installed version that would run, and then the data's. A standby cannot read the data.
version() {
    stored=$(as_postgres cat "$data/PG_VERSION" 2>/dev/null || true)
    installed=${stored:-${HOLDFAST_DATA_VERSION:-}}
    [ -x "/usr/lib/postgresql/$installed/bin/postgres" ] || installed=$(basename "${bin%/bin}")
    [ -x "/usr/lib/postgresql/$installed/bin/postgres" ] || fail "no PostgreSQL server is installed"
    echo "$installed data=$stored"
}

# Runs the command $3... against the cluster $2, served by the programs in $1. Kamailio cannot reach that server, and it
# ends with this script.
with_private_server() (
    private=$PGHOST-upgrade
    as_postgres rm -f "$2/postmaster.pid" "$2/standby.signal"
    setpriv --pdeathsig=QUIT --reuid=postgres --regid=postgres --clear-groups \
        "$1/postgres" -D "$2" -c listen_addresses= -c unix_socket_directories="$private" -c log_min_messages=fatal &
    server=$!
    trap 'kill -INT "$server" 2>/dev/null; wait' EXIT
    trap 'exit 1' HUP INT TERM
    until as_postgres "$bin/pg_isready" --quiet --host="$private" --dbname=postgres; do
        kill -0 "$server" 2>/dev/null || fail "PostgreSQL did not start on $2"
        sleep 1
    done
    shift 2
    as_postgres env PGHOST="$private" "$@"
)

end_upgrade() {
    if [ ! -d "$data" ]; then
        as_postgres mv "$old" "$data"
        echo "the upgrade failed, and the data is unchanged" >&2
    fi
    as_postgres rm -rf "$dump" "$new"
}

# Converts the stopped cluster to the newest installed version. It uses a dump, because pg_upgrade fails on a database
# that was created in single-user mode.
upgrade() {
    cd /
    refuse_unfinished_upgrade
    [ -d "$data" ] || fail "$data does not exist; run this on the active node"
    stored=$(as_postgres cat "$data/PG_VERSION")
    [ "$stored" -lt "$(basename "${bin%/bin}")" ] || fail "the data has version $stored, and no newer PostgreSQL is installed"
    [ ! -e "$old" ] || fail "$old is left from an earlier upgrade; delete it first"
    # A hung server answers no probe, but it still holds its socket.
    sockets=$(cat /proc/net/unix)
    case $sockets in *" $PGHOST"*) fail "PostgreSQL is running; run 'holdfast pbx stop' first" ;; esac

    # From here on, a start of the unit fails until there is a complete cluster again.
    dump=$data.sql
    as_postgres mv "$data" "$old"
    trap end_upgrade EXIT
    trap 'exit 1' HUP INT TERM
    with_private_server "/usr/lib/postgresql/$stored/bin" "$old" "$bin/pg_dumpall" --file="$dump"
    # Every new cluster has this role already.
    as_postgres sed -i '0,/^CREATE ROLE postgres;$/{//d}' "$dump"
    begin_cluster
    with_private_server "$bin" "$new" "$bin/psql" --no-psqlrc --set=ON_ERROR_STOP=1 --file="$dump" postgres >/dev/null
    finish_cluster
    echo "The data has version $(as_postgres cat "$data/PG_VERSION"). The old data, of version $stored, is kept in $old."
}

case ${1:-} in
start) start ;;
probe) as_postgres "$bin/pg_isready" --timeout=0 --dbname=postgres ;;
check) check ;;
version) version ;;
upgrade) upgrade ;;
*)
    echo "usage: $0 start|probe|check|version|upgrade" >&2
    exit 2
    ;;
esac
