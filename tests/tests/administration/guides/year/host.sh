# shellcheck shell=sh
# What happens to a machine from outside. Except for `equip`, these run in the network namespace of the switch.
: "${machine:?must be the directory of the machine}"
port=port$((${machine##*/n} - 1))
nas=$machine/../nas

mount_disks() {
    mount -o loop,nouuid "$machine/disk" "$machine/store"
    mount --bind "$nas" "$machine/root/mnt/nas"
}

# The store gets a disk of its own, and all machines share a NAS for the archive and the backups.
equip() {
    mkdir -p "$nas/calls" "$machine/root/mnt/nas" "$machine/root/var/log/journal"
    truncate --size 4G "$machine/disk"
    mkfs.xfs -q "$machine/disk"
    mount_disks
}

# Behind the gateway are the trunk, 198.51.100.1, and the phones, which NAT gives the address 203.0.113.7.
connect_router() {
    ip link set lo up
    for address in 198.51.100.1 203.0.113.7 192.168.7.2; do
        ip address add $address dev lo
    done
    nft -f - <<'END'
table ip router {
    chain out { type nat hook postrouting priority 100; ip saddr 192.168.7.2 snat to 203.0.113.7; }
    chain in { type filter hook prerouting priority -300; ip daddr 192.168.7.2 drop; }
}
END
    # This stands in for the phones' keepalives.
    sysctl -q net.netfilter.nf_conntrack_udp_timeout=3600 net.netfilter.nf_conntrack_udp_timeout_stream=3600
    # What 10.0.0.253 sends reaches every machine.
    ip address add 10.0.0.253/24 dev br0
    ip neighbour add 10.0.0.252 lladdr ff:ff:ff:ff:ff:ff dev br0
    ip route add default via 10.0.0.252 table 9
    ip rule add from 10.0.0.253 table 9
}

unplug() { ip link set "$port" down; }
plug() { ip link set "$port" up; }
# The machine keeps its carrier.
silence() { ip link set "$port" nomaster; }
unsilence() { ip link set "$port" master br0; }

# Drops what the machine sends to these addresses, until `unblock` gets the same name.
block() {
    nft "table bridge $1 { chain in { type filter hook prerouting priority 0; iifname $port ip daddr $2 drop; }; }"
}
unblock() { nft delete table bridge "$1"; }

stall_disk() { mountpoint -q "$machine/store" && fsfreeze --freeze "$machine/store"; }
thaw_disk() { fsfreeze --unfreeze "$machine/store" 2>/dev/null || true; }
fill_disk() {
    fallocate --length $(($(df --output=avail "$machine/store" | tail -n 1) - 8192))K "$machine/store/filler"
    ! cat /dev/zero >>"$machine/store/filler"
}
free_disk() { rm -f "$machine/store/filler"; }

grow_disk() {
    device=$(findmnt --noheadings --output SOURCE "$machine/store")
    truncate --size +512M "$machine/disk"
    losetup --set-capacity "$device"
    xfs_growfs "$machine/store"
}

take_snapshot() {
    mkdir "$machine/snapshot"
    stall_disk
    cp --archive --sparse=always "$machine/disk" "$machine/upper" "$machine/snapshot"
    thaw_disk
}

revert_to_snapshot() {
    options=$(findmnt --noheadings --output FS-OPTIONS "$machine/root")
    umount --lazy "$machine/store" "$machine/root"
    rm -r "$machine/disk" "$machine/upper" "$machine/work"
    mv "$machine/snapshot/"* "$machine"
    mv "$machine/snapshot" "$machine/work"
    mount -t overlay overlay -o "$options" "$machine/root"
    mount_disks
}
