#!/bin/sh
# Deals with the locks that a killed Asterisk leaves in mailboxes. Asterisk would throw away each later message for them.
# Usage: locks.sh remove   Removes them. Run this only while Asterisk is down.
#        locks.sh check    Prints a line if a lock has lasted for over a minute.
set -eu
export LC_ALL=C
file=/etc/asterisk/asterisk.conf

last_spool() {
    sed -nE 's/(^|[^\\]);.*/\1/; s/\\;/;/g; s/\s*$//; s|^\s*astspooldir\s*=>?\s*/|/|Ip' | tail -n 1
}

# Asterisk ignores a template such as `[directories](!)`. Unless somebody has edited it, it shows the built-in directory.
spool=$(awk '/^[ \t]*\[/ { is_template = /^[^;]*\]\([^)]*!/ } !is_template' "$file" | last_spool)
[ -n "$spool" ] || [ -d /var/spool/asterisk/voicemail ] || [ ! -f "$file" ] || spool=$(last_spool <"$file")
spool=${spool:-/var/spool/asterisk}

case $1 in
remove) set -- -printf 'Removing the stale lock %p\n' -delete ;;
check) set -- -mmin +1 -printf 'A killed Asterisk has left a lock, which refuses each message or reload. Delete %p.\n' ;;
*) echo "expected remove or check; got $1" >&2 && exit 2 ;;
esac

# Prints the locks, each followed by a null byte. A lock is an empty file in CONTEXT/MAILBOX or in a folder of it. With
# `lockconfdir`, a reload takes one too.
list_locks() {
    [ ! -f /etc/asterisk/.lock ] || printf '%s\0' /etc/asterisk/.lock
    # Calls wait for this, so several processes share the mailboxes. The folders are not listed, because they can be large.
    # shellcheck disable=SC2016 # The inner shell expands the variables.
    printf '%s\0' "$spool"/voicemail/*/* | xargs --null --max-args 25 --max-procs 8 sh -c '
        for mailbox; do
            for lock in "$mailbox"/.lock "$mailbox"/*/.lock; do
                [ ! -f "$lock" ] || printf "%s\0" "$lock"
            done
        done' sh
}

# The spool's owner does the work, so that a link among the mailboxes gives Asterisk's user no further rights.
list_locks | xargs --null -I LOCK setpriv --reuid "$(stat --dereference --format %u "$spool")" \
    --regid "$(stat --dereference --format %g "$spool")" --clear-groups find LOCK -maxdepth 0 -type f -empty "$@" || true
