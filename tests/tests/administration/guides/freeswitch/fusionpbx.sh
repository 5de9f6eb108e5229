#!/bin/sh
# Adds the layout of FusionPBX to a machine with FreeSWITCH, PostgreSQL and nginx. One of its services stands for all.
# As after separate installations, each machine has its own database password and its own certificate.
set -eu
password=of-$(hostname)
install --directory --owner www-data /var/www/fusionpbx /var/cache/fusionpbx
install --directory --mode 1733 /var/lib/php/sessions
mkdir /etc/fusionpbx
printf 'database.0.%s = %s\n' host 127.0.0.1 name fusionpbx username fusionpbx password "$password" >/etc/fusionpbx/config.conf

make-ssl-cert generate-default-snakeoil --force-overwrite
ln --symbolic /etc/ssl/certs/ssl-cert-snakeoil.pem /etc/ssl/certs/nginx.crt
ln --symbolic /etc/ssl/private/ssl-cert-snakeoil.key /etc/ssl/private/nginx.key
cat >/etc/nginx/sites-available/default <<'END'
server {
    listen 80;
    listen 443 ssl;
    ssl_certificate /etc/ssl/certs/nginx.crt;
    ssl_certificate_key /etc/ssl/private/nginx.key;
    root /var/www/fusionpbx;
}
END

# The jobs report success whatever has happened.
nightly_job() {
    printf '#!/bin/sh\nexport PGPASSWORD=%s PGHOST=127.0.0.1 PGUSER=fusionpbx\n%s\necho %s done\n' "$password" "$2" "$1" |
        install /dev/stdin "/etc/cron.daily/fusionpbx-$1"
}
nightly_job backup 'pg_dump >/var/backups/fusionpbx.sql'
nightly_job maintenance 'find /var/log/freeswitch -name "*.old" -delete; psql --command "DELETE FROM v_fax_queue WHERE false"'

# It records MP3. For a call to an extension, its dialplan for voicemail has turned appending off by then.
sed --in-place 's/\.wav/.mp3/g; 0,/record_append=true/s//record_append=false/' /etc/freeswitch/record.xml
sed --in-place 's,<load module="mod_sndfile"/>,&<load module="mod_shout"/>,' /etc/freeswitch/freeswitch.xml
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
cat >/etc/systemd/system/event_guard.service <<'END'
[Service]
ExecStart=/bin/sh -c 'iptables --new-chain sip-auth-ip; exec sleep infinity'
[Install]
WantedBy=multi-user.target
END
systemctl enable --now postgresql nginx email_queue event_guard
runuser --user postgres -- psql --quiet <<END
CREATE ROLE fusionpbx SUPERUSER LOGIN PASSWORD '$password';
CREATE DATABASE fusionpbx;
\\connect fusionpbx
CREATE TABLE v_email_queue (hostname text, email_status text);
CREATE TABLE v_fax_queue (hostname text, fax_status text, fax_notify_date timestamptz);
END
