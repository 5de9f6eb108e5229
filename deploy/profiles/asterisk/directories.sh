#!/bin/sh
# Prints the directories in which a site changes its Asterisk, from Asterisk's own settings.
set -eu
export LC_ALL=C
file=/etc/asterisk/asterisk.conf

fail() {
    printf '%s\n' "$1" >&2
    exit 1
}

shown=$(timeout 10 asterisk -rx 'core show settings' 2>/dev/null) || [ -r "$file" ] ||
    fail "Asterisk does not answer, and $file cannot be read. Start Asterisk, or repair that file"

# Prints the directory with the key $1 in the file, and the label $2 in the running Asterisk, which takes precedence.
setting() {
    {
        # The label of the database is followed by the path of its file.
        printf '%s\n' "$shown" | sed -n "/^ *ASTDB:/s|/[^/]*\$||; s|^ *$2:\s*/|/|p"
        # In the file, the last value counts, and the keys are one level below `astkeydir`.
        sed -nE 's/(^|[^\\]);.*/\1/; s/\\;/;/g; s/\s*$//; s|^\s*astkeydir\b.*|&/keys|I;'" s|^\s*$1\s*=>?\s*/|/|Ip" "$file" 2>/dev/null |
            tail -n 1
    } | sed -n '1{s/\s*$//;p}'
}

report() {
    case $2 in
    *[[:cntrl:]]*) fail "expected a path without control characters; got $2. Rename it" ;;
    esac
    printf '%s %s\n' "$1" "$2"
}

data=$(setting astdatadir 'Data directory')
[ -n "$data" ] || fail "Asterisk's data directory is not known. Start Asterisk, or set \`astdatadir\` in $file"
[ -d "$data" ] || fail "Asterisk's data directory $data does not exist"

while read -r key label; do
    directory=$(setting "$key" "$label")
    [ ! -d "$directory" ] || report default "$directory"
done <<END
astagidir AGI Scripts directory
astdbdir ASTDB
astetcdir Configuration directory
astkeydir IAX2 Keys directory
astlogdir Log directory
astspooldir Spool directory
astvarlibdir VarLib directory
END

for part in "$data"/* "$data"/.[!.]*; do
    [ -d "$part" ] || continue
    case ${part##*/} in
    *.before-holdfast | licenses) continue ;;
    # These must match the installed modules, so each node keeps its own.
    conf | documentation | rest-api)
        [ -L "$part" ] || report local "$part"
        continue
        ;;
    esac
    [ -L "$part" ] || report default "$part"
    for link in "$part" "$part"/*; do
        if [ -L "$link" ] && [ -d "$link" ]; then
            target=$(realpath "$link")
            # Elsewhere, a link may lead to shared storage.
            case $target in
            /usr/local/* | /var/lib/*) report default "$target" ;;
            esac
        fi
    done
done

# A site may first use these after the migration.
for part in "$data/agi-bin" "$data/moh" "$data/sounds"; do
    [ -e "$part" ] || [ -L "$part" ] || report default "$part"
done

# A licence is bound to the machine's Ethernet devices, so each server needs its own.
for directory in "$(setting astvarlibdir 'VarLib directory')" /var/lib/asterisk; do
    [ ! -d "$directory" ] || report local "$directory/licenses"
done

# A mailbox with an e-mail address needs this program, which may not run for weeks.
settings=$(setting astetcdir 'Configuration directory')
if grep --no-messages --invert-match -e @localhost -e '^\s*;' "${settings:-/etc/asterisk}/voicemail.conf" | grep --quiet '=.*,.*,.*@'; then
    echo file /usr/sbin/sendmail
fi
