#!/bin/bash
# The contender Holdfast. Usage: holdfast.sh STEP [ARGUMENT...]; contender.rs describes the steps.
set -euo pipefail

# Multiplies the interval and the timeout of each unit's probe, and adds them where the defaults would apply. It also multiplies
# the start timeouts that the profile sets, because the quick build needs three minutes to create the database in a guest.
lengthen_probes() {
    awk -v factor="$1" '
        function add_defaults() {
            if (has_probe && !has["health_every_ms"]) print "health_every_ms = " 1000 * factor
            if (has_probe && !has["health_timeout_ms"]) print "health_timeout_ms = " 5000 * factor
            has_probe = has["health_every_ms"] = has["health_timeout_ms"] = 0
        }
        /^\[/ { add_defaults() }
        /^health_(command|sip) / { has_probe = 1 }
        /^health_(every|timeout)_ms / { has[$1] = 1; $3 *= factor }
        /^start_timeout_ms / { $3 *= factor }
        { print }
        END { add_defaults() }'
}

case $1 in
share)
    holdfast init --cluster compare --node n1=10.0.0.131 --node n2=10.0.0.132 --node n3=10.0.0.133 --priority n3=0 \
        --vip 10.0.0.130/24 --profile kamailio --out /root/cluster >/dev/null
    sed --in-place 's/RECORD_CALLS=off/RECORD_CALLS=on/' /root/cluster/*/kamailio/settings.sh
    # ports.sh needs a table of the family `ip`. Debian builds the guests' user-mode kernel without CONFIG_NF_TABLES_IPV4,
    # so installing nftables would not help. Redis and rtpengine therefore stay open to local users, as with DRBD.
    sed --in-place '/^check_command.*ports.sh/d' /root/cluster/*/holdfast.toml
    tar --create --gzip --directory /root/cluster . | base64 --wrap=0
    ;;
install)
    mkdir -p /root/cluster /var/lib/holdfast /var/lib/pbx
    base64 --decode <<<"$3" | tar --extract --gzip --directory /root/cluster
    cp --archive "/root/cluster/$(uname -n)/." /etc/holdfast
    lengthen_probes "$2" <"/root/cluster/$(uname -n)/holdfast.toml" >/etc/holdfast/holdfast.toml
    for setting in election_ticks=20 disk_stall_ms=3000; do
        line="${setting%=*} = $((${setting#*=} * $2))"
        sed --in-place "s/^#\? *${setting%=*} = ${setting#*=}\b/$line/" /etc/holdfast/holdfast.toml
        grep --quiet "^$line\b" /etc/holdfast/holdfast.toml
    done
    cat >>/etc/holdfast/holdfast.toml <<'END'

[[unit]]
name = "ledger"
start = ["/opt/compare/holdfast-compare", "write-ledger"]
after = []
needs_vip = false
critical = false
END
    mkfs.xfs -q /dev/ubdb
    mount /dev/ubdb /var/lib/holdfast
    systemctl enable --quiet --no-reload --now --no-block holdfast vip-agent
    ;;
start) ;;
is-redundant)
    for node in n1 n2 n3; do
        holdfast wait --timeout 0 --node "$node"
    done
    ;;
forget-failures) holdfast clear ;;
move) holdfast switchover "$2" ;;
write-behind)
    sed --in-place 's/^\[recordings\]$/&\nwrite_behind = true/' /etc/holdfast/holdfast.toml
    grep --quiet '^write_behind = true' /etc/holdfast/holdfast.toml
    holdfast config apply
    ;;
volume) echo /var/lib/holdfast ;;
describe) holdfast status --verbose ;;
versions) echo "$(holdfast --version), build $(cat /usr/bin/{holdfast,vip-agent} | sha256sum | cut --characters=-8)" ;;
*) exit 2 ;;
esac
