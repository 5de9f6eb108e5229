#!/bin/sh
# Runs, probes or names the version of PostgreSQL, in which Kamailio keeps subscribers, registrations and dialogs.
# Usage: postgresql.sh start|probe|version
set -eu
# shellcheck source=/dev/null
. "${0%/*}/settings.sh"

data=${STATE_DIR:?}/postgresql/data
# The wrappers in /usr/bin start Perl, which is too slow for a probe.
for newest in /usr/lib/postgresql/*/bin/postgres; do :; done
bin=${newest%/postgres}

as_postgres() {
    setpriv --reuid=postgres --regid=postgres --clear-groups "$@"
}

# Runs the SQL on standard input in the database $2 of the stopped cluster $1.
run_sql() {
    as_postgres "$bin/postgres" --single -F -j -c exit_on_error=on -D "$1" "$2" >/dev/null
}

# The cluster gets its final name last, so that a failover during the first start leaves no incomplete one.
create_cluster() {
    new=$data.new
    install -d -o postgres -g postgres -m 700 "${data%/*}"
    # Below that directory, root would follow the links of the user postgres.
    as_postgres rm -rf "$new"
    as_postgres "$bin/initdb" --no-sync --auth-local=peer --auth-host=reject --encoding=UTF8 --locale=C \
        --pgdata="$new" >/dev/null
    printf 'CREATE ROLE kamailio LOGIN;\n\nCREATE DATABASE kamailio OWNER kamailio;\n' | run_sql "$new" postgres
    schema=$(cd /usr/share/kamailio/postgres && cat standard-create.sql auth_db-create.sql usrloc-create.sql dialog-create.sql)
    printf 'SET ROLE kamailio;\n\n%s\n' "$schema" | run_sql "$new" kamailio
    as_postgres "$bin/initdb" --sync-only --pgdata="$new" >/dev/null
    as_postgres mv "$new" "$data"
    sync "${data%/*}"
}

start() {
    [ -d "$data" ] || create_cluster
    version=$(as_postgres cat "$data/PG_VERSION")
    # Holdfast runs this unit on one node at a time, so a lock file can only be stale. The process id in it may belong to
    # an unrelated process here, and PostgreSQL would then refuse to start.
    as_postgres rm -f "$data/postmaster.pid"
    # With its own IPC namespace, the server leaves no shared memory behind when it is killed. One syncfs before a recovery
    # takes the place of a thousand fsync calls, which would delay new calls by seconds.
    exec unshare --ipc setpriv --reuid=postgres --regid=postgres --clear-groups \
        "/usr/lib/postgresql/$version/bin/postgres" -D "$data" \
        -c listen_addresses= -c unix_socket_directories="$PGHOST" -c dynamic_shared_memory_type=sysv \
        -c recovery_init_sync_method=syncfs
}

# Prints the installed version that would run, and then the data's. A standby cannot read the data.
version() {
    stored=$(as_postgres cat "$data/PG_VERSION" 2>/dev/null || true)
    installed=${stored:-${HOLDFAST_DATA_VERSION:-}}
    [ -x "/usr/lib/postgresql/$installed/bin/postgres" ] || installed=$(basename "${bin%/bin}")
    [ -x "/usr/lib/postgresql/$installed/bin/postgres" ] || { echo "no PostgreSQL server is installed" >&2; exit 1; }
    echo "$installed data=$stored"
}

case ${1:-} in
start) start ;;
probe) as_postgres "$bin/pg_isready" --timeout=0 --dbname=postgres ;;
version) version ;;
*)
    echo "usage: $0 start|probe|version" >&2
    exit 2
    ;;
esac
