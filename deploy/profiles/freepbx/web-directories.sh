#!/bin/sh
# Prints the directories of FreePBX's pages, the web server's certificate, the phones' provisioning files and the logins.
set -eu
# The settings end by loading admin/bootstrap.php from the web server's directory.
root=$(sed -n "s|.*['\"]\(/[^'\"]*[^'\"/]\)/\+admin/bootstrap\.php['\"].*|\1|p" /etc/freepbx.conf | tail -n 1)
printf 'default %s\n' "${root:-/var/www/html}"
for directory in /etc/apache2/pki /tftpboot /var/lib/php/sessions; do
    [ ! -d "$directory" ] || echo "default $directory"
done
