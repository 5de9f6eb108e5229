# shellcheck shell=bash
# DRBD and Pacemaker with the resources and timers of PortSIP's kit, and without fencing. drbd.sh calls these functions.

# The kit runs the PBX in Docker, which restarts a container that has ended.
restart_policy() { echo always; }

stop_timeout() { echo 1; }

tune_kernel() { :; }

prepare_volume() { :; }

# The kit keeps Corosync's default timers.
totem_settings() { :; }

drbd_settings() {
    echo 'net {
        protocol C; verify-alg sha1; use-rle no;
        after-sb-0pri discard-zero-changes; after-sb-1pri discard-secondary; after-sb-2pri disconnect;
    }'
    # This is not the kit's. At the default rate, the resync after each fault would take five minutes.
    echo 'disk { c-min-rate 4M; c-fill-target 1M; }'
}

properties() { pairs cluster_property_set properties stonith-enabled=false; }

defaults() { pairs meta_attributes defaults resource-stickiness=100; }

resources() {
    drbd_clone monitor,10s,20s
    primitive vip heartbeat:IPaddr2 'start,0,20s stop,0,20s monitor,5s,20s' ip=10.0.0.130 cidr_netmask=24
    primitive source heartbeat:IPsrcaddr 'start,0,20s stop,0,20s monitor,5s,20s' ipaddress=10.0.0.130 cidr_netmask=32
    primitive files heartbeat:Filesystem 'start,0,60s stop,0,60s monitor,20s,40s' device=/dev/drbd1 directory=/var/lib/pbx fstype=xfs
    primitive pbx compare:pbx 'start,0,10s stop,0,30s monitor,10s,10s' service=all
}

constraints() {
    follows vip data
    follows source vip
    follows files data
    with files vip
    follows pbx files
}
