#!/bin/sh
# Copies the system image $1 to $2, and installs the PBX, DRBD and Pacemaker. None of it starts at boot.
set -eu
cp --archive "$1" "$2"
printf '#!/bin/sh\nexit 101\n' >"$2/usr/sbin/policy-rc.d"
chmod +x "$2/usr/sbin/policy-rc.d"
sed --in-place '/ubuntu/s/ main$/ main universe/' "$2/etc/apt/sources.list"
chroot "$2" apt-get update
# Ubuntu divides the resource agents into several packages.
agents=resource-agents
! grep --quiet ubuntu "$2/etc/apt/sources.list" || agents=resource-agents-extra
DEBIAN_FRONTEND=noninteractive chroot "$2" apt-get install --yes --no-install-recommends \
    kamailio kamailio-postgres-modules rtpengine-daemon redis-server postgresql \
    pacemaker pacemaker-cli-utils corosync "$agents" drbd-utils xfsprogs psmisc kmod socat
chroot "$2" systemctl mask kamailio rtpengine-daemon redis-server postgresql
chroot "$2" systemctl disable pacemaker corosync
rm "$2/usr/sbin/policy-rc.d"
chroot "$2" apt-get clean
find "$2/var/lib/apt/lists" -type f -delete
