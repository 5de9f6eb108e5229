#!/bin/sh
# Written by Holdfast. Runs FreePBX's command only on the server that has FreePBX's data.
if [ -e /etc/systemd/system/freepbx.service.d/holdfast-binds.conf ] && ! mountpoint --quiet /var/lib/asterisk; then
    echo "FreePBX does not run on this server. Use fwconsole on the active node." >&2
    holdfast status 2>/dev/null | head --lines 1 >&2
    exit 1
fi
exec /usr/sbin/fwconsole "$@"
