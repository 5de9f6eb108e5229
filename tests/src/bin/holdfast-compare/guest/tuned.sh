# shellcheck shell=bash
# DRBD and Pacemaker with fencing, and with timers and probes like Holdfast's. drbd.sh calls these functions.
# The argument of the settings and of the resources is the factor by which the timers are lengthened.

restart_policy() { echo no; }

# These are the profile's.
stop_timeout() {
    case $1 in
    rtpengine) echo 5 ;;
    kamailio) echo 10 ;;
    *) echo 30 ;;
    esac
}

# DRBD replicates only what has left the page cache. By default, that takes up to 35 seconds.
tune_kernel() {
    printf 'vm.dirty_expire_centisecs = 10\nvm.dirty_writeback_centisecs = 10\nfs.xfs.xfssyncd_centisecs = 100\n' >/etc/sysctl.d/drbd.conf
    sysctl --quiet --load /etc/sysctl.d/drbd.conf
}

# A node counts as lost after the token and the consensus, which is 1.2 tokens. That makes 1.1 s, as in Holdfast.
totem_settings() { printf 'token: %s\ntoken_coefficient: 0\n' $((500 * $1)); }

# DRBD notices a lost peer after one or two ping intervals and the ping timeout, which is about when Corosync does.
drbd_settings() {
    echo "net {
        protocol C; verify-alg sha1; csums-alg sha1;
        ping-int 1; ping-timeout $((7 * $1)); timeout 9; ko-count $((7 * $1)); connect-int $1;
        max-buffers 8000; max-epoch-size 8000; sndbuf-size 0;
        after-sb-0pri discard-zero-changes; after-sb-1pri consensus; after-sb-2pri disconnect;
    }
    disk { fencing resource-and-stonith; on-io-error detach; al-extents 3389; c-min-rate 4M; c-max-rate 300M; c-fill-target 1M; }
    handlers { fence-peer /opt/compare/fence-peer; after-resync-target /usr/lib/drbd/crm-unfence-peer.sh; }"
}

# A quota for the recordings is the counterpart of Holdfast's floor.
prepare_volume() {
    local mount=/var/lib/pbx free_mib
    mount -o prjquota /dev/drbd1 "$mount"
    mkdir "$mount/recordings"
    free_mib=$(df --block-size 1M --output=avail "$mount" | tail --lines 1)
    xfs_quota -x -c "project -s -p $mount/recordings 1" -c "limit -p bhard=$((free_mib - 512))m 1" "$mount"
    umount "$mount"
}

# Freezing without a quorum is the counterpart of Holdfast's hold.
properties() { pairs cluster_property_set properties stonith-enabled=true no-quorum-policy=freeze cluster-recheck-interval=60s; }

# As in Holdfast, a service is restarted once, and its second failure moves the PBX.
defaults() { pairs meta_attributes defaults resource-stickiness=100 migration-threshold=2 failure-timeout=60s; }

resources() {
    echo "<primitive id=\"power\" class=\"stonith\" type=\"fence_power\">
        $(pairs instance_attributes power-parameters pcmk_host_list=n1,n2,n3 pcmk_host_check=static-list)</primitive>"
    drbd_clone 'monitor,29s,20s,Promoted monitor,31s,20s,Unpromoted'
    primitive vip heartbeat:IPaddr2 'start,0,20s stop,0,20s monitor,5s,20s' ip=10.0.0.130 cidr_netmask=24
    primitive files heartbeat:Filesystem 'start,0,60s stop,0,60s monitor,20s,40s' \
        device=/dev/drbd1 directory=/var/lib/pbx fstype=xfs options=noatime,prjquota
    # Pacemaker acts on the first failed probe, so each timeout covers what Holdfast allows for three.
    local monitor name interval timeout
    for monitor in ledger,10,20 redis,1,15 postgresql,2,15 rtpengine,1,3 kamailio,1,3; do
        IFS=, read -r name interval timeout <<<"$monitor"
        primitive "$name" compare:pbx "start,0,180s stop,0,40s monitor,$((interval * $1))s,$((timeout * $1))s" "service=$name"
    done
}

# The services start in parallel wherever the Kamailio profile does so.
constraints() {
    follows vip data
    follows files data
    follows ledger files
    follows redis files
    follows postgresql files
    follows rtpengine redis vip
    follows kamailio postgresql rtpengine
}
