#!/bin/bash
# Installs the replicated crontab of the user asterisk on the active node, and replicates each change to it.
#
# A node that loses its power cannot remove the crontab. So the jobs get a shell that runs them only where the replicated
# copy is visible, and that a failover kills. `holdfast leave` removes that shell from the crontab.
set -euo pipefail
copy=/var/lib/asterisk/holdfast.crontab
shell=/usr/local/sbin/holdfast-cron-shell
# The copy as this node has last written it.
last=/var/backups/holdfast.crontab

# The PBX's user controls that directory.
as_pbx() { setpriv --reuid asterisk --regid asterisk --init-groups -- "$@"; }
installed() { [[ -z $(version) ]] || crontab -u asterisk -l; }
version() { stat --format '%i %z' /var/spool/cron/{crontabs/,}asterisk 2>/dev/null || true; }

# A job keeps the shell that the site has chosen for it.
guarded() {
    echo "SHELL=$shell"
    sed "\|^SHELL=$shell\$|d; s/^\s*SHELL\s*=/HOLDFAST_SHELL=/"
}

install -D /dev/stdin "$shell" <<END
#!/bin/sh
# Written by Holdfast. Runs a cron job only on the server that has the PBX's data.
export SHELL="\${HOLDFAST_SHELL:-/bin/sh}"
holdfast if-active --shell 2>/dev/null
[ ! -e $copy ] || exec "\$SHELL" "\$@"
END

# This node's own crontab wins only if it is an edit of the copy, and no other node or restore has changed that since.
if [[ -e $copy ]]; then
    own=$(installed) replicated=$(as_pbx cat "$copy")
    replaced=$replicated
    if [[ ! -e $last || $replicated != "$(cat "$last")" || $own != *"SHELL=$shell"* ]]; then
        [[ -e /var/backups/crontab.before-holdfast ]] || install -D --mode 600 /dev/stdin /var/backups/crontab.before-holdfast <<<"$own"
        crontab -u asterisk - <<<"$replicated"
        replaced=$own
    fi
    [[ $own == "$replicated" ]] || install -D --mode 600 --backup=numbered /dev/stdin /var/backups/crontab.replaced <<<"$replaced"
fi

copied=never
while true; do
    current=$(version)
    if [[ $current != "$copied" || ! -e $copy ]]; then
        own=$(installed)
        wanted=$(guarded <<<"$own")
        (umask 077 && printf '%s\n' "$wanted" | as_pbx dd of="$copy.new" conv=fsync status=none)
        as_pbx mv "$copy.new" "$copy"
        install -D --mode 600 /dev/stdin "$last" <<<"$wanted"
        [[ $wanted = "$own" || $(version) != "$current" ]] || crontab -u asterisk - <<<"$wanted"
        copied=$current
    fi
    sleep 1
done
