//! A migration from the distribution's Pacemaker and Corosync, behind ufw. A loop device stands in for DRBD.

use super::*;

const RESOURCES: &str = r#"<group id="all">
<primitive id="data" class="ocf" provider="heartbeat" type="Filesystem"><instance_attributes id="a">
  <nvpair id="a1" name="device" value="DEVICE"/><nvpair id="a2" name="directory" value="/var/lib/pbx"/>
  <nvpair id="a3" name="fstype" value="ext4"/></instance_attributes></primitive>
<primitive id="vip" class="ocf" provider="heartbeat" type="IPaddr2"><instance_attributes id="b">
  <nvpair id="b1" name="ip" value="10.0.0.130"/><nvpair id="b2" name="cidr_netmask" value="24"/></instance_attributes></primitive>
<primitive id="pbx" class="systemd" type="pbx"><operations><op id="c" name="monitor" interval="2s"/></operations></primitive>
</group>"#;

#[test]
fn a_pbx_is_taken_from_pacemaker_with_the_commands_that_migrate_prints() {
    let machines = Machines::boot_with_pbx(ADDRESSES, VIP).unwrap();
    let [n1, n2, n3] = install(&machines);
    let node = |number| format!("node {{\nname: n{number}\nnodeid: {number}\nring0_addr: 10.0.0.13{number}\n}}\n");
    let corosync = format!(
        "totem {{\nversion: 2\ncluster_name: old\ntransport: udpu\n}}\nquorum {{\nprovider: corosync_votequorum\n}}\nnodelist {{\n{}}}\n",
        [1, 2, 3].map(node).concat()
    );
    for machine in machines.all() {
        write(machine, "/etc/corosync/corosync.conf", &corosync);
        sh(
            machine,
            "mkdir /var/lib/pbx; ufw allow 5405/udp; ufw --force enable; systemctl enable --now corosync pacemaker",
        );
    }
    // After `--detach`, only the `sleep` process keeps the loop device open, so the device goes away with the machine.
    let device = sh(
        n1,
        "mkfs.ext4 -q /var/lib/volume 64M >/dev/null; mknod /dev/loop-control c 10 237
        for minor in $(seq 0 255); do mknod /dev/loop$minor b 7 $minor; done
        device=$(losetup --find --show /var/lib/volume); exec 3<$device; sleep infinity >&- 2>&- &
        losetup --detach $device; echo $device",
    );
    write(n1, "/root/resources", &RESOURCES.replace("DEVICE", &device));
    wait_output(n1, "crm_mon -1", "n1 n2 n3");
    sh(
        n1,
        "crm_attribute -n stonith-enabled -v false; cibadmin --create --scope resources --xml-file /root/resources",
    );
    wait_output(n1, "mountpoint /var/lib/pbx && cat /var/lib/pbx/starts", "n1");

    let setup = Terminal::start(n1, &format!("{QUICK_SETUP} --no-vip --open-ports"), "10.0.0.131\n");
    for (machine, join) in [n2, n3].into_iter().zip(setup.joins()) {
        sh(machine, &format!("{join} --open-ports"));
    }
    setup.finish(0);
    let ([migrate, drill], pbx) = (blocks("migrate", "Procedure"), n1.main_process("pbx").unwrap());
    let advice = refused(n1, &format!("echo yes | {migrate}"), "Pacemaker is running");
    let commands = Vec::from_iter(
        advice
            .split_once("Pacemaker is running")
            .unwrap()
            .1
            .split('`')
            .skip(1)
            .step_by(2),
    );
    sh(n1, commands[0]);
    for machine in machines.all() {
        sh(machine, commands[1]);
    }
    assert_eq!(n1.main_process("pbx").unwrap(), pbx);
    machines.ping_vip().unwrap();
    sh(
        n1,
        &format!("echo yes | {migrate}; cp /var/log/calls /tmp; ! grep -vxFf /var/lib/pbx/calls /tmp/calls"),
    );
    assert!(sh(n1, &format!("umount /var/lib/pbx.before-holdfast; echo yes | {drill}")).contains("The drill passed"));
    machines.ping_vip().unwrap();
    sh(
        active(&machines),
        "holdfast wait; holdfast leave --yes; ! ufw status | grep 7400",
    );
}
