#!/bin/sh
# Adds subscribers or changes their passwords. Run it as root on the active node.
# Usage: add-subscribers.sh <FILE    Each line of FILE is NAME,PASSWORD in CSV format.
set -eu
# shellcheck source=/dev/null
. "${0%/*}/settings.sh"

cd /
# Only the digest hash of each password is stored.
exec setpriv --reuid=kamailio --regid=kamailio --clear-groups \
    psql --no-psqlrc --quiet --single-transaction --set=ON_ERROR_STOP=1 --dbname=kamailio \
    --command="CREATE TEMPORARY TABLE given (name text NOT NULL, password text NOT NULL CHECK (password <> ''))" \
    --command='\copy given FROM pstdin (FORMAT csv)' \
    --command="INSERT INTO subscriber (username, ha1)
               SELECT name, md5(name || ':$SIP_REALM:' || password) FROM given
               ON CONFLICT (username, domain) DO UPDATE SET ha1 = excluded.ha1"
