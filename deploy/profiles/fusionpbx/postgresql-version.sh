#!/bin/sh
# Prints the major version of the PostgreSQL that this server would start. It reads no data directory, which a standby lacks.
set -eu
version=
for settings in /etc/postgresql/*/*/postgresql.conf; do
    candidate=$(basename "${settings%/*/*}")
    [ -x "/usr/lib/postgresql/$candidate/bin/postgres" ] || continue
    # Of several clusters, Debian gives the one in use the usual port.
    if [ -z "$version" ] || grep --quiet --extended-regexp '^\s*port\s*=\s*5432\b' "$settings"; then
        version=$candidate
    fi
done
echo "${version:?this server has no PostgreSQL cluster}"
