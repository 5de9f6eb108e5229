#!/bin/sh
# Copies the system image $1 to $2, and installs what FreeSWITCH's profile and a stand-in for FusionPBX need. FreeSWITCH
# itself is in no distribution, so the tests copy it from the host.
set -eu
cp --archive "$1" "$2"
printf '#!/bin/sh\nexit 101\n' >"$2/usr/sbin/policy-rc.d"
chmod +x "$2/usr/sbin/policy-rc.d"
chroot "$2" apt-get update
DEBIAN_FRONTEND=noninteractive chroot "$2" apt-get install --yes --no-install-recommends python3 sqlite3 postgresql nginx iptables
chroot "$2" systemctl disable postgresql nginx
chroot "$2" useradd --system --user-group freeswitch
rm "$2/usr/sbin/policy-rc.d"
chroot "$2" apt-get clean
find "$2/var/lib/apt/lists" -type f -delete
