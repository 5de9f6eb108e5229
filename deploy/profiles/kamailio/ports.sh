#!/bin/sh
# Closes Redis and rtpengine's control port to all users but root and the profile's own. Prints a line if it cannot.
# Neither port needs a password, and rtpengine can use no Unix socket for them. A reload of the firewall may remove the
# rules, so this script is also a `check_command`.
set -eu

nft list table ip holdfast_kamailio >/dev/null 2>&1 && exit
error=$(nft --file - 2>&1 <<'END'
table ip holdfast_kamailio {
    chain output {
        type filter hook output priority filter
        ip daddr 127.0.0.1 tcp dport 6379 meta skuid != { "root", "rtpengine" } reject with tcp reset
        ip daddr 127.0.0.1 udp dport 2223 meta skuid != { "root", "kamailio" } reject
    }
}
END
) || echo "Every local user can control Redis and rtpengine. Install nftables, or correct this: $(echo "$error" | head -n 1)"
