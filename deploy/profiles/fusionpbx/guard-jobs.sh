#!/bin/sh
# Adds a line to each of these shell scripts that ends it on a standby. Usage: guard-jobs.sh FILE...
#
# The line does nothing on a server whose FreeSWITCH is not managed by Holdfast, so nobody has to remove it.
set -eu
guard='[ ! -e /etc/systemd/system/freeswitch.service.d/holdfast-binds.conf ] || holdfast if-active --shell || exit 0'
for job in "$@"; do
    if [ -f "$job" ] && head -n 1 "$job" | grep --quiet '^#!.*sh\b' && ! grep --quiet '^[^#]*if-active' "$job"; then
        sed --in-place --follow-symlinks "1a $guard" "$job"
    fi
done
