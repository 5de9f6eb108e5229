#!/bin/sh
# Configures a guest at each boot. The phones and the replication use vec0, and the harness and the power switch use vec1.
set -eu
name=$(uname -n)
ip address add "10.0.0.13${name#n}/24" dev vec0
ip address add "10.9.0.13${name#n}/24" dev vec1
ip link set vec0 up
ip link set vec1 up
ip route add default via 10.0.0.254
modprobe fuse
if [ -e /etc/holdfast/holdfast.toml ]; then
    mount /dev/ubdb /var/lib/holdfast
fi
