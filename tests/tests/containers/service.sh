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
case $1 in database | nats) sleep 1 ;; esac
echo "$NODE start $1" >>/data/log
[ "$1" != schema ] || exit 0
[ ! -e "/faults/crash-$1" ] || exit 1
echo "$1" >/dev/shm/ready
sleep 100000 &
wait
