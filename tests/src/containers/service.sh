#!/bin/sh
# Stands in for one service of a PBX. It notes its starts and graceful stops on the mount, and fails when a file in
# /faults tells it to. With the argument "check" it is the service's health check.
set -eu

if [ "$1" = check ]; then
    name=$(cat /dev/shm/ready)
    [ ! -e "/faults/unhealthy-$name" ]
    exit
fi

trap 'echo "$NODE stop $1" >>/data/log; exit 0' TERM
rm -f "/faults/unhealthy-$1"
# The first level takes a moment, so that a service that does not wait for it comes first in the log.
case $1 in database | nats) sleep "${DELAY:-1}" ;; esac
echo "$NODE start $1" >>/data/log
[ "$1" != schema ] || exit 0
[ ! -e "/faults/crash-$1" ] || exit 1
echo "$1" >/dev/shm/ready
[ ! -e "/faults/deaf-$1" ] || trap '' TERM
if [ "$1" = callmanager ]; then
    # It answers probes until SIGUSR1 makes it hang.
    httpd -f -p 127.0.0.1:8080 -h / &
    server=$!
    trap 'kill $server' USR1
fi
while :; do
    sleep 100000 &
    wait $! || :
done
