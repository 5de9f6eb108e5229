#!/bin/sh
# Makes this machine a single Asterisk server with two phones, a mailbox, recorded calls and call records in MariaDB.
set -eu
cd /etc/asterisk
sed --in-place '/^autoload/a noload => chan_sip.so\nnoload => app_voicemail_imap.so\nnoload => app_voicemail_odbc.so' modules.conf
printf '[udp]\ntype=transport\nprotocol=udp\nbind=0.0.0.0\n' >pjsip.conf
for phone in 101 102; do
    cat >>pjsip.conf <<END
[$phone]
type=endpoint
context=office
allow=!all,ulaw
direct_media=no
auth=$phone
aors=$phone
[$phone]
type=auth
username=$phone
password=secret
[$phone]
type=aor
max_contacts=1
END
done
cat >extensions.conf <<'END'
[office]
exten => _10X,1,MixMonitor(to-${EXTEN}.wav,b)
 same => n,Dial(PJSIP/${EXTEN})
exten => 500,1,Answer()
 same => n,VoiceMail(102,s)
END
printf '[general]\nformat=wav\n[default]\n102 => 1234,Office\n' >voicemail.conf
printf '[cdr]\nenabled=yes\ndsn=cdr\nusername=asterisk\npre-connect=yes\n' >res_odbc.conf
printf '[cdr]\nconnection=cdr\ntable=cdr\n' >cdr_adaptive_odbc.conf
systemctl enable --now mariadb
mysql --execute 'CREATE DATABASE pbx; CREATE TABLE pbx.cdr (id SERIAL, src varchar(80), dst varchar(80));
    GRANT ALL ON pbx.* TO asterisk@localhost IDENTIFIED VIA unix_socket'
systemctl enable --now asterisk
