#!/bin/sh
# Copies the system image $1 to $2, and installs what the profiles need. None of it starts at boot.
set -eu
cp --archive "$1" "$2"
printf '#!/bin/sh\nexit 101\n' >"$2/usr/sbin/policy-rc.d"
chmod +x "$2/usr/sbin/policy-rc.d"
sed --in-place '/ubuntu/s/ main$/ main universe/' "$2/etc/apt/sources.list"
chroot "$2" apt-get update
DEBIAN_FRONTEND=noninteractive chroot "$2" apt-get install --yes --no-install-recommends \
    docker.io kamailio kamailio-postgres-modules rtpengine-daemon redis-server postgresql \
    firewalld ufw ifupdown pacemaker pacemaker-cli-utils corosync resource-agents psmisc kmod bird2 curl nftables wireguard-tools wireguard-go
# Debian 13 has a separate package for Docker's client.
[ -e "$2/usr/bin/docker" ] || DEBIAN_FRONTEND=noninteractive chroot "$2" apt-get install --yes --no-install-recommends docker-cli
chroot "$2" systemctl mask kamailio rtpengine-daemon redis-server postgresql
chroot "$2" systemctl disable docker.service docker.socket containerd firewalld pacemaker corosync bird
rm "$2/usr/sbin/policy-rc.d"
chroot "$2" apt-get clean
find "$2/var/lib/apt/lists" -type f -delete
