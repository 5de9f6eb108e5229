#!/bin/sh
# Copies the FreeSWITCH that is installed below the prefix $1 into the root directory $2, with the libraries that it lacks.
set -eu
modules=$(dirname "$(find "$1/lib/freeswitch" "$1/mod" -name mod_sofia.so 2>/dev/null | head -n 1)")
cp "$1/bin/freeswitch" "$1/bin/fs_cli" "$2/usr/bin"
{
    ls "$modules"/*.so
    ldd "$1/bin/freeswitch" "$1/bin/fs_cli" "$modules"/*.so | awk '$2 == "=>" && $3 ~ "^/" { print $3 }'
} | sort --unique | while read -r file; do
    [ -e "$2$file" ] || install -D "$file" "$2$file"
done
