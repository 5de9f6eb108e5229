#!/bin/sh
# Prints the directories from which FreePBX serves its pages and the phones' provisioning files.
set -eu
# The settings end by loading admin/bootstrap.php from the web server's directory.
root=$(sed -n "s|.*['\"]\(/[^'\"]*[^'\"/]\)/\+admin/bootstrap\.php['\"].*|\1|p" /etc/freepbx.conf | tail -n 1)
printf 'default %s\n' "${root:-/var/www/html}"
[ ! -d /tftpboot ] || echo default /tftpboot
