#!/bin/bash
# The two contenders with DRBD and Pacemaker. Usage: drbd.sh vendor|tuned STEP [ARGUMENT...]; contender.rs describes the steps.
set -euo pipefail
variant=$1
shift
# shellcheck source=/dev/null
. "/opt/compare/$variant.sh"

# These functions print parts of Pacemaker's configuration. Their last arguments are NAME=VALUE pairs.
pairs() {
    local tag=$1 id=$2 pair
    printf '<%s id="%s">' "$tag" "$id"
    for pair in "${@:3}"; do
        printf '<nvpair id="%s-%s" name="%s" value="%s"/>' "$id" "${pair%%=*}" "${pair%%=*}" "${pair#*=}"
    done
    printf '</%s>\n' "$tag"
}

# Usage: primitive ID PROVIDER:TYPE "ACTION,INTERVAL,TIMEOUT[,ROLE] ..." PAIR...
primitive() {
    local operation action interval timeout role
    echo "<primitive id=\"$1\" class=\"ocf\" provider=\"${2%:*}\" type=\"${2#*:}\"><operations>"
    for operation in $3; do
        IFS=, read -r action interval timeout role <<<"$operation"
        echo "<op id=\"$1-$action-$interval\" name=\"$action\" interval=\"$interval\" timeout=\"$timeout\" ${role:+role=\"$role\"}/>"
    done
    echo "</operations>$(pairs instance_attributes "$1-parameters" "${@:4}")</primitive>"
}

# Usage: drbd_clone MONITORS. The other timeouts are those that the agent advises.
drbd_clone() {
    echo '<clone id="data">'
    pairs meta_attributes data-meta promotable=true master-max=1 master-node-max=1 clone-max=2 clone-node-max=1 notify=true
    primitive drbd linbit:drbd "start,0,240s promote,0,90s demote,0,90s notify,0,90s stop,0,100s $1" drbd_resource=pbx
    echo '</clone>'
}

# Usage: with RESOURCE OTHER
with() {
    local role=Started
    [[ $2 != data ]] || role=Promoted
    echo "<rsc_colocation id=\"$1-with-$2\" rsc=\"$1\" with-rsc=\"$2\" with-rsc-role=\"$role\" score=\"INFINITY\"/>"
}

# Usage: follows RESOURCE FIRST... The resource starts after the others, on their node.
follows() {
    local first action
    for first in "${@:2}"; do
        action=start
        [[ $first != data ]] || action=promote
        with "$1" "$first"
        echo "<rsc_order id=\"$1-after-$first\" first=\"$first\" first-action=\"$action\" then=\"$1\" then-action=\"start\"/>"
    done
}

# Usage: service NAME "NEEDED..." COMMAND. Like Docker's health checks, the probe delays what depends on the service.
service() {
    cat >"/etc/systemd/system/pbx-$1.service" <<END
[Unit]
After=$2
StartLimitIntervalSec=0
[Service]
Environment=HOLDFAST_VIP=10.0.0.130 HOLDFAST_MOUNT=/var/lib/pbx
ExecStart=$3
ExecStartPost=/opt/compare/pbx-agent wait $1
TimeoutStartSec=180
TimeoutStopSec=$(stop_timeout "$1")
Restart=$(restart_policy)
END
}

install_services() {
    local profile=/etc/holdfast/kamailio
    install -D --target-directory "$profile" /usr/share/holdfast/deploy/profiles/kamailio/*
    sed --in-place 's/{public_address}//; s/RECORD_CALLS=off/RECORD_CALLS=on/' "$profile/settings.sh"
    service ledger '' '/opt/compare/holdfast-compare write-ledger'
    service redis '' "$profile/redis.sh"
    service postgresql '' "$profile/postgresql.sh start"
    service rtpengine pbx-redis.service "$profile/rtpengine.sh start"
    service kamailio 'pbx-postgresql.service pbx-rtpengine.service' "$profile/kamailio.sh"
    install -D /opt/compare/pbx-agent /usr/lib/ocf/resource.d/compare/pbx
    install /opt/compare/fence_power /usr/sbin
}

install_drbd() {
    cat >/etc/drbd.conf <<END
global { usage-count no; }
resource pbx {
    device /dev/drbd1; disk /dev/ubdb; meta-disk internal;
    $(drbd_settings "$1")
    on n1 { address 10.0.0.131:7789; }
    on n2 { address 10.0.0.132:7789; }
}
END
    [[ $(uname -n) != n3 ]] || return 0
    drbdadm create-md --force pbx
    drbdadm up pbx
}

install_corosync() {
    local number
    {
        printf 'totem {\nversion: 2\ncluster_name: compare\ncrypto_cipher: aes256\ncrypto_hash: sha256\n%s\n}\n' "$(totem_settings "$1")"
        printf 'logging {\nto_syslog: yes\n}\nquorum {\nprovider: corosync_votequorum\n}\nnodelist {\n'
        for number in 1 2 3; do
            printf 'node {\nname: n%s\nnodeid: %s\nring0_addr: 10.0.0.13%s\n}\n' "$number" "$number" "$number"
        done
        echo '}'
    } >/etc/corosync/corosync.conf
    base64 --decode <<<"$2" | install --mode 400 /dev/stdin /etc/corosync/authkey
    systemctl enable --quiet --no-reload --now --no-block corosync pacemaker
}

all_are_online() {
    [[ $(crm_mon --output-as=xml | grep --count '<node name=.* online="true".* unclean="false"') == 3 ]] &&
        [[ -n $(crmadmin --quiet --dc_lookup) ]]
}

case $1 in
share) head --bytes 256 /dev/urandom | base64 --wrap=0 ;;
install)
    mkdir -p /var/lib/pbx
    echo "$2" >/etc/slowdown
    install_services
    tune_kernel
    install_drbd "$2"
    install_corosync "$2" "$3"
    ;;
start)
    drbdadm wait-connect pbx
    # Both disks are empty, so they need no initial sync.
    drbdadm new-current-uuid --clear-bitmap pbx/0
    drbdadm primary pbx
    # A discard of the whole device would fill the activity log, so the first crash would resync everything.
    mkfs.xfs -q -K /dev/drbd1
    prepare_volume
    drbdadm secondary pbx
    until all_are_online 2>/dev/null; do sleep 1; done
    # With one processor, Pacemaker would run at most two actions at once. A real server has more.
    cibadmin --modify --scope configuration --xml-pipe <<END
<configuration>
<crm_config>$(properties)$(pairs cluster_property_set unthrottled node-action-limit=8 load-threshold=100000%)</crm_config>
<resources>$(resources "$(</etc/slowdown)")</resources>
<constraints>
<rsc_location id="n3-only-votes" rsc-pattern="!power" node="n3" score="-INFINITY" resource-discovery="never"/>
$(constraints)
</constraints>
<rsc_defaults>$(defaults)</rsc_defaults>
</configuration>
END
    ;;
is-redundant)
    # A resync needs no operator, however long it takes. The handler that lifts the ban starts only after it.
    if grep --quiet cs:Sync /proc/drbd; then
        while grep --quiet cs:Sync /proc/drbd; do sleep 1; done
        timeout 30 sh -c 'while cibadmin --query | grep --quiet drbd-fence-by-handler; do sleep 2; done'
    fi
    grep --quiet 'cs:Connected ro:Primary/Secondary ds:UpToDate/UpToDate' /proc/drbd
    all_are_online
    # A ban or a failure without end would prevent the next failover.
    if cibadmin --query | grep --extended-regexp 'drbd-fence-by-handler|name="fail-count-[^>]*INFINITY'; then exit 1; fi
    crm_resource --wait --timeout 2s
    ;;
forget-failures) crm_resource --cleanup ;;
move)
    crm_resource --move --resource data --promoted --node "$2"
    crm_resource --wait --timeout 120s
    crm_resource --clear --resource data
    ;;
check-flushes)
    # DRBD stops flushing if a flush fails, and then shows another write ordering than `f`.
    grep ' wo:f ' /proc/drbd
    settings=$(drbdsetup show --show-defaults pbx)
    grep --extended-regexp 'disk-flushes\s+yes;' <<<"$settings"
    grep --extended-regexp 'md-flushes\s+yes;' <<<"$settings"
    ;;
volume) ! mountpoint --quiet /var/lib/pbx || echo /var/lib/pbx/recordings ;;
describe)
    cat /proc/drbd
    crm_mon --one-shot --inactive --failcounts
    ;;
versions) echo "DRBD $(cat /sys/module/drbd/version), $(pacemakerd --version | sed 1q), Corosync $(corosync -v | sed --quiet "1s/.*'\(.*\)'/\1/p")" ;;
*) exit 2 ;;
esac
