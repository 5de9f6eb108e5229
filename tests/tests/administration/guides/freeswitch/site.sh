#!/bin/sh
# Gives a machine the layout and the service of FreeSWITCH's packages, with a small site that lacks Holdfast's settings.
# Extensions 100 to 199 call each other. The machine has no route to any other network.
set -eu
mkdir -p /etc/freeswitch/tls /var/lib/freeswitch/db /var/lib/freeswitch/recordings /var/log/freeswitch /usr/share/freeswitch/sounds
cd /etc/freeswitch
# FreeSWITCH would generate these at its first start, which is slow.
openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=pbx -keyout - 2>/dev/null >tls/wss.pem
for part in vars core profile; do printf '<include>\n</include>\n' >$part.xml; done
# The callee's number selects one of the ways in which FusionPBX records: for a user, a destination and a call centre.
cat >record.xml <<'END'
<extension name="record" continue="true">
<condition field="destination_number" expression="^1.[13]$" break="on-true">
<action application="set" data="record_append=true"/>
<action application="bind_digit_action" data="local,*6,api:uuid_record,${uuid} unmask $${recordings_dir}/${destination_number}.wav,both,self"/>
<action application="set" data="recording_follow_transfer=true"/>
<action application="set" data="result=${uuid_record ${uuid} start $${recordings_dir}/${destination_number}.wav}"/>
</condition>
<condition field="destination_number" expression="^1.5$" break="on-true">
<action application="set" data="record_append=true"/>
<action application="record_session" data="'$${recordings_dir}/call to ${destination_number}.wav'"/>
</condition>
<condition field="destination_number" expression="^1.[79]$">
<action application="set" data="execute_on_pre_bridge=record_session $${recordings_dir}/${destination_number}.wav"/>
</condition>
</extension>
END
params() { printf '<param name="%s" value="%s"/>\n' "$@"; }
include() { printf '<X-PRE-PROCESS cmd="include" data="%s.xml"/>\n' "$1"; }
cat >freeswitch.xml <<END
<document type="freeswitch/xml">
$(include vars)
<section name="configuration">
<configuration name="switch.conf"><settings>
$(params sessions-per-second 200 && include core)
</settings></configuration>
<configuration name="modules.conf"><modules>
$(printf '<load module="mod_%s"/>\n' logfile event_socket sofia commands dptools dialplan_xml sndfile tone_stream voicemail)
</modules></configuration>
<configuration name="logfile.conf"><profiles><profile name="default">
<mappings><map name="all" value="notice,warning,err,crit"/></mappings>
</profile></profiles></configuration>
<configuration name="event_socket.conf"><settings>$(params listen-ip 127.0.0.1 password 'a&amp;b')</settings></configuration>
<configuration name="voicemail.conf"><profiles><profile name="default">$(params min-record-len 1)</profile></profiles></configuration>
<configuration name="sofia.conf"><profiles><profile name="internal"><settings>
$(params sip-ip 10.0.0.130 rtp-ip 10.0.0.130 auth-calls true context default codec-prefs PCMU rtp-timer-name soft && include profile)
</settings></profile></profiles></configuration>
</section>
<section name="dialplan">
<context name="default">
<extension name="stereo" continue="true"><condition><action application="set" data="RECORD_STEREO=true"/></condition></extension>
$(include record)
<extension name="echo"><condition field="destination_number" expression="^200\$">
<action application="answer"/>
<action application="record_session" data="\$\${recordings_dir}/200.wav"/>
<action application="echo"/>
</condition></extension>
<extension name="phone"><condition field="destination_number" expression="^(1..)\$">
<action application="bridge" data="\${sofia_contact(internal/\$1@10.0.0.130)}"/>
</condition></extension>
</context>
</section>
<section name="directory"><domain name="10.0.0.130"><params>$(params password secret)</params><users>
$(seq --format '<user id="%g"/>' 100 199)
</users></domain></section>
</document>
END
echo DAEMON_OPTS=-nonat >/etc/default/freeswitch
# The packages' real-time priority is left out, because all machines share the host's processors.
cat >/lib/systemd/system/freeswitch.service <<'END'
[Service]
Type=forking
PIDFile=/run/freeswitch/freeswitch.pid
Environment=USER=freeswitch GROUP=freeswitch RES_OPTIONS=attempts:0
EnvironmentFile=/etc/default/freeswitch
ExecStartPre=/bin/mkdir -p /run/freeswitch
ExecStartPre=/bin/chown -R ${USER}:${GROUP} /etc/freeswitch /run/freeswitch /var/lib/freeswitch /var/log/freeswitch /usr/share/freeswitch
ExecStart=/usr/bin/freeswitch -u ${USER} -g ${GROUP} -ncwait -np $DAEMON_OPTS -conf /etc/freeswitch -certs /etc/freeswitch/tls \
    -run /run/freeswitch -log /var/log/freeswitch -db /var/lib/freeswitch/db -recordings /var/lib/freeswitch/recordings \
    -storage /var/lib/freeswitch/storage -sounds /usr/share/freeswitch/sounds
TimeoutSec=120
Restart=always
UMask=0007
[Install]
WantedBy=multi-user.target
END
systemctl enable freeswitch
