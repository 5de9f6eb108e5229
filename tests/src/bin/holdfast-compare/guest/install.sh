#!/bin/sh
# Runs once inside the guests' root file system, which has this directory as /opt/compare. It adds what every contender needs.
set -eu
cd /opt/compare
dpkg --install holdfast.deb
rm holdfast.deb
printf '127.0.0.1 localhost\n10.0.0.131 n1\n10.0.0.132 n2\n10.0.0.133 n3\n' >/etc/hosts
rm -f /etc/hostname /etc/resolv.conf
: >/etc/machine-id
cat >/etc/systemd/system/guest.service <<'END'
[Unit]
Before=network-online.target holdfast.service corosync.service
[Service]
ExecStartPre=/opt/compare/boot.sh
# The harness sends its scripts over the management network.
ExecStart=/usr/bin/socat TCP-LISTEN:7000,fork,reuseaddr,so-bindtodevice=vec1 EXEC:/bin/bash,nofork
KillMode=process
[Install]
WantedBy=multi-user.target
END
# A guest starts programs slowly, and needs neither generators nor SysV scripts.
rm --recursive --force /lib/systemd/system-generators /etc/init.d/* /etc/rc?.d/*
systemctl enable guest
systemctl mask getty.target systemd-logind timers.target systemd-update-utmp e2scrub_reap
