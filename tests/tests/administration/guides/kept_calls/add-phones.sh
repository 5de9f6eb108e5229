#!/bin/sh
# Copies the system image $1 to $2, and installs two softphones and a carrier's proxy.
set -eu
cp --archive "$1" "$2"
printf '#!/bin/sh\nexit 101\n' >"$2/usr/sbin/policy-rc.d"
chmod +x "$2/usr/sbin/policy-rc.d"
sed --in-place '/ubuntu/s/ main$/ main universe/' "$2/etc/apt/sources.list"
chroot "$2" apt-get update
DEBIAN_FRONTEND=noninteractive chroot "$2" apt-get install --yes --no-install-recommends baresip-core linphone-cli kamailio
chroot "$2" apt-get clean
find "$2/var/lib/apt/lists" -type f -delete
