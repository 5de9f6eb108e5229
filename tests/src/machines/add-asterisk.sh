#!/bin/sh
# Copies the system image $1 to $2, and installs what the Asterisk profile needs. The services do not start at boot.
set -eu
cp --archive "$1" "$2"
printf '#!/bin/sh\nexit 101\n' >"$2/usr/sbin/policy-rc.d"
chmod +x "$2/usr/sbin/policy-rc.d"
# Debian 12 has no Asterisk, but it runs the package of Debian 11.
sed --in-place '/ubuntu/s/ main$/ main universe/; / bookworm /{p;s/ bookworm / bullseye /}' "$2/etc/apt/sources.list"
if ! chroot "$2" apt-get update; then
    # Debian moves an old release from its mirrors to its archive.
    sed --in-place '/ bullseye /s|//[^ ]*|//archive.debian.org/debian|' "$2/etc/apt/sources.list"
    chroot "$2" apt-get update
fi
DEBIAN_FRONTEND=noninteractive chroot "$2" apt-get install --yes --no-install-recommends \
    asterisk asterisk-voicemail mariadb-server odbc-mariadb logrotate fail2ban python3-pyinotify iptables apache2 nftables restic \
    cron incron tftpd-hpa tftp-hpa certbot pebble openssl tzdata
# Installing these again runs the scripts of an update.
chroot "$2" sh -c 'cd /root && apt-get download asterisk mariadb-server'
chroot "$2" systemctl disable asterisk mariadb fail2ban apache2 cron incron tftpd-hpa
rm "$2/usr/sbin/policy-rc.d"
chroot "$2" apt-get clean
find "$2/var/lib/apt/lists" -type f -delete
