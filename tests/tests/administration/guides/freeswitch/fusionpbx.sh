#!/bin/sh
# Adds the layout of FusionPBX to a machine with FreeSWITCH, PostgreSQL and nginx. One of its services stands for all.
set -eu
install --directory --owner www-data /var/www/fusionpbx /var/cache/fusionpbx
mkdir /etc/fusionpbx
echo "database.0.password = of-$(hostname)" >/etc/fusionpbx/config.conf
sed --in-place s,/var/www/html,/var/www/fusionpbx, /etc/nginx/sites-available/default
# Its service for Ubuntu names the user without variables.
# shellcheck disable=SC2016 # These are systemd's variables.
sed --in-place 's/USER=freeswitch GROUP=freeswitch //; s/${USER}\|${GROUP}/www-data/g; /^ExecStart=/i ExecStartPre=/bin/sleep 10' /lib/systemd/system/freeswitch.service
cat >/etc/systemd/system/email_queue.service <<'END'
[Service]
User=www-data
WorkingDirectory=/var/www/fusionpbx
ExecStart=/bin/sh -c 'hostname >>queue; exec sleep infinity'
Restart=always
[Install]
WantedBy=multi-user.target
END
systemctl enable --now postgresql nginx email_queue
