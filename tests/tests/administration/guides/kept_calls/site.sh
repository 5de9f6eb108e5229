#!/bin/sh
# Makes this machine a single Asterisk server with phones, a trunk, queues and recorded calls.
# The phones from 1000 to $PHONES are for the test with many calls.
set -eu
cd /etc/asterisk
sed --in-place '/^autoload/a noload => chan_sip.so\nnoload => app_voicemail_imap.so\nnoload => app_voicemail_odbc.so' modules.conf
cat >pjsip.conf <<'END'
[udp]
type=transport
protocol=udp
bind=0.0.0.0
[phone](!)
type=endpoint
context=office
allow=!all,ulaw,alaw,g722
direct_media=no
rtp_symmetric=yes
rewrite_contact=yes
send_pai=yes
accountcode=sales, "east"
[109](phone)
media_encryption=sdes
auth=109
aors=109
[Main Trunk]
type=endpoint
context=incoming
allow=!all,alaw
direct_media=no
aors=trunk
outbound_auth=trunk
timers=always
timers_sess_expires=90
[trunk]
type=aor
contact=sip:10.0.0.253
[trunk]
type=auth
username=office
password=secret
[trunk]
type=identify
endpoint=Main Trunk
match=10.0.0.253
END
for phone in $(seq 101 112) $(seq 1000 "${PHONES:-0}"); do
    [ "$phone" = 109 ] || printf '[%s](phone)\nauth=%s\naors=%s\n' "$phone" "$phone" "$phone"
    printf '[%s]\ntype=auth\nusername=%s\npassword=secret\n' "$phone" "$phone"
    printf '[%s]\ntype=aor\nmax_contacts=1\nremove_existing=yes\n' "$phone"
done >>pjsip.conf
cat >extensions.conf <<'END'
[office]
exten => _1XX,1,Dial(PJSIP/${EXTEN},,tT)
exten => _1XXX,1,Dial(PJSIP/${EXTEN})
exten => _2XX,1,MixMonitor(out.wav,b)
 same => n,Gosub(outbound,s,1(${EXTEN}))
exten => _92XX,1,Dial(PJSIP/${EXTEN:1}@Main Trunk,,L(900000))
[outbound]
exten => s,1,Dial(PJSIP/${ARG1}@Main Trunk,,T)
[incoming]
exten => _1XX,1,Dial(PJSIP/${EXTEN},,t)
exten => _40X,1,Answer()
 same => n,Queue(${EXTEN},t)
exten => 600,1,Answer()
 same => n,Echo()
[agents]
exten => _1XX,1,MixMonitor(agent.wav)
 same => n,Dial(PJSIP/${EXTEN},,t)
END
printf '[400]\nmember => Local/102@agents/n\n[401]\njoinempty=yes\nretry=1\n' >queues.conf
printf '[default]\nmode=files\ndirectory=/var/lib/asterisk/tone\n' >musiconhold.conf
printf '[general]\n[csv]\nloguniqueid=yes\nloguserfield=yes\n' >cdr.conf
printf '[logfiles]\nmessages => notice,warning,error\n' >logger.conf
install -D --target-directory /var/lib/asterisk/tone /root/music.wav
systemctl enable --now mariadb asterisk
