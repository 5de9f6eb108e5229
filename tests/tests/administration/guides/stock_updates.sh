#!/bin/bash
# Updates packages without a network, by packing what is installed again.
# Usage: stock_updates.sh PACKAGE...
# The named packages keep their versions, so only their scripts run. The common libraries get new versions and contents.
set -euo pipefail

repack() {
    local package=$1 suffix=$2 top=/var/tmp/update/$1 file
    mkdir --parents "$top/DEBIAN"
    # The top directories are left out, because some are links on a merged /usr.
    dpkg-query --listfiles "$package" | sed --quiet 's|^/.*/|.&|p' |
        tar --create --no-recursion --ignore-failed-read --warning=none --directory / --files-from - |
        tar --extract --directory "$top"
    for file in $(dpkg-query --control-list "$package" | grep -vx md5sums); do
        cp "$(dpkg-query --control-path "$package" "$file")" "$top/DEBIAN/$file"
    done
    dpkg-query --status "$package" | sed "/^Status:/d; /^Conffiles:/d; /^ \//d; s/^Version: .*/&$suffix/" >"$top/DEBIAN/control"
    for file in $(dpkg-query --show --showformat '${Conffiles}' "$package" | cut --delimiter ' ' --fields 2); do
        [[ ! -e $top$file ]] || echo "$file" >>"$top/DEBIAN/conffiles"
    done
    [[ -z $suffix ]] || find "$top" -type f -name '*.so*' -exec sh -c 'for file; do echo >>"$file"; done' sh {} +
    dpkg-deb -Znone --nocheck --build "$top" &>/dev/null
}

for package in $(dpkg-query --show --showformat '${Package}\n' | grep -xE 'libssl3.*|libsqlite3-0|libxml2|libzstd1'); do
    repack "$package" +1
done
for package; do
    repack "$package" ''
done
DEBIAN_FRONTEND=noninteractive dpkg --force-confold --install /var/tmp/update/*.deb
rm --recursive /var/tmp/update
