#!/bin/sh
# Gives a machine with Asterisk, MariaDB and Apache the layout of FreePBX, with a database password of its own.
set -eu
sed --in-place '/^autoload/a noload => chan_sip.so' /etc/asterisk/modules.conf
printf '[udp]\ntype=transport\nprotocol=udp\nbind=0.0.0.0\n' >/etc/asterisk/pjsip.conf
mkdir -p /var/lib/asterisk/bin /var/www/html/admin
touch /var/www/html/admin/bootstrap.php
mkdir -p /etc/apache2/pki
hostname >/etc/apache2/pki/webserver.crt
password=of-$(hostname)
cat >/etc/freepbx.conf <<END
<?php
\$amp_conf['AMPDBPASS'] = '$password';
require_once('/var/www/html/admin/bootstrap.php');
END
chown asterisk: /etc/freepbx.conf
chmod 660 /etc/freepbx.conf
cat >/var/lib/asterisk/bin/fwconsole <<'END'
#!/bin/sh -e
test -e /var/www/html/admin/bootstrap.php
mysql -u freepbxuser "-p$(grep -o 'of-n.' /etc/freepbx.conf)" -e 'DO 1'
echo "$*" >>/var/log/fwconsole
if [ "$1" != start ] && pidof asterisk; then
    case $* in
    *--immediate*)
        # Like the real command, this does not wait.
        pkill -x safe_asterisk || true
        asterisk -rx 'core stop now' >/dev/null 2>&1 &
        ;;
    *)
        asterisk -rx 'core stop gracefully' || true
        while pidof asterisk; do sleep 0.2; done
        ;;
    esac
fi
if [ "$1" != stop ] && ! pidof asterisk; then
    install -d -o asterisk /run/asterisk
    safe_asterisk -U asterisk -G asterisk >/dev/null 2>&1
    until asterisk -rx 'core waitfullybooted'; do sleep 1; done
fi
# The process manager stays where it was first started, and no command of FreePBX ends it.
if [ "$1" != stop ] && ! pgrep --full '^pm2'; then
    # The hooks keep the service activating long after Asterisk answers, and only then open FastAGI's port.
    sleep "$(cat /root/hooks-take 2>/dev/null || echo 1)"
    setsid --fork setpriv --reuid asterisk perl -MIO::Socket -e '$0 = "pm2";
        $port = IO::Socket::INET->new(LocalAddr => "127.0.0.1:4573", Listen => 1); sleep' >>/var/log/asterisk/pm2.log 2>&1 </dev/null
fi
END
chmod +x /var/lib/asterisk/bin/fwconsole
# These machines have no virtual terminal.
sed --in-place 's/^TTY=9/TTY=/' /usr/sbin/safe_asterisk
ln -s /var/lib/asterisk/bin/fwconsole /usr/sbin
cat >/lib/systemd/system/freepbx.service <<'END'
[Unit]
After=mariadb.service
[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=/usr/sbin/fwconsole start
ExecStop=/usr/sbin/fwconsole stop
[Install]
WantedBy=multi-user.target
END
install --directory --owner asterisk /var/spool/asterisk/incron /var/spool/asterisk/cache /tftpboot /var/lib/php/sessions
echo '/var/spool/asterisk/incron IN_CLOSE_WRITE /usr/bin/touch /run/hook-$#' >/etc/incron.d/sysadmin
sed --in-place s,/srv/tftp,/tftpboot, /etc/default/tftpd-hpa
echo "@daily echo $password" | crontab -u asterisk -
systemctl enable --now mariadb apache2 cron incron tftpd-hpa
mysql --execute "CREATE USER freepbxuser@localhost IDENTIFIED BY '$password'"
systemctl enable --now freepbx
