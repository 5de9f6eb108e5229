#!/bin/sh
# Prints what FusionPBX's web server needs besides its pages: its sites, the logins and the phones' templates.
set -eu
# FusionPBX's script for Let's Encrypt and its upgrade both edit the site. The script uses dehydrated.
for directory in /etc/nginx/sites-available /etc/nginx/sites-enabled /etc/dehydrated /var/www/dehydrated \
    /var/lib/php/sessions /usr/share/fusionpbx; do
    [ ! -d "$directory" ] || echo "default $directory"
done
[ ! -f /usr/local/sbin/dehydrated ] || echo file /usr/local/sbin/dehydrated
