#!/bin/sh
# Runs Redis, in which rtpengine keeps the ports and peers of each call.
set -eu
# shellcheck source=/dev/null
. "${0%/*}/settings.sh"

data=${STATE_DIR:?}/redis
install -d -o redis -g redis -m 750 "$data"

"${0%/*}/ports.sh" >&2

# Redis 8 exits if the system's locale has not been generated.
export LC_ALL=C

# Redis syncs each change before it answers, so a call that was set up is on two disks. Without an RDB preamble, a node with an
# older Redis can read the files.
exec setpriv --reuid=redis --regid=redis --clear-groups \
    redis-server --bind 127.0.0.1 --port 6379 --loglevel warning \
    --dir "$data" --appendonly yes --appendfsync always --aof-use-rdb-preamble no --save ''
