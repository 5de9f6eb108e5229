#!/bin/sh
# Prints what FusionPBX's web server needs besides its pages: its sites, their certificates, the logins and the phones' templates.
set -eu
# FusionPBX's script for Let's Encrypt and its upgrade both edit the site. The script uses dehydrated.
for directory in /etc/nginx/sites-available /etc/nginx/sites-enabled /etc/dehydrated /var/www/dehydrated \
    /var/lib/php/sessions /usr/share/fusionpbx; do
    [ ! -d "$directory" ] || echo "default $directory"
done
[ ! -f /usr/local/sbin/dehydrated ] || echo file /usr/local/sbin/dehydrated

{ nginx -T || true; cat /etc/apache2/sites-enabled/* || true; } 2>/dev/null |
    LC_ALL=C sed --regexp-extended --quiet \
        -e 's/^\s*(ssl_(certificate|certificate_key|trusted_certificate|client_certificate|dhparam)|SSL[A-Za-z]*File)\s+//; T' \
        -e "s/^(\"(\/[^\"]+)\"|'(\/[^']+)'|(\/[^;[:space:]]+)).*/file \2\3\4/p" |
    sort --unique
