//! `--profile`, with the real Kamailio and with stand-ins for PortSIP's containers.

use holdfast_tests::containers::{self, engine};

use super::*;
use crate::common::skip::skip;

#[test]
fn setup_starts_kamailio() {
    let machines = Machines::boot_with_pbx(ADDRESSES, VIP).unwrap();
    install(&machines);
    let [_, setup, add_subscribers] = blocks("kamailio", "Setup");
    assert!(set_up(&machines, &setup, "yes\n").contains("The drill passed"));
    sh(
        active(&machines),
        &format!("{add_subscribers}\nholdfast wait; holdfast status"),
    );
}

#[test]
fn a_volume_is_migrated_with_the_files_and_classes_of_the_kamailio_profile() {
    let machines = Machines::boot_with_pbx(ADDRESSES, VIP).unwrap();
    let [n1, ..] = install(&machines);
    set_up(&machines, &format!("{QUICK_SETUP} --vip {VIP}/24"), "");
    sh(
        n1,
        "echo 'none /var/lib/pbx tmpfs mode=755' >/etc/fstab; mkdir -p /var/lib/pbx/hidden; mount /var/lib/pbx
        install -d -o redis -g redis /var/lib/pbx/redis; systemctl start pbx",
    );
    let migrate = "holdfast migrate /var/lib/pbx --profile kamailio --yes";
    refused(n1, &format!("{migrate} --stop true"), "/etc/fstab");
    write(n1, "/etc/fstab", "");
    refused(n1, migrate, "--stop");
    sh(n1, &format!("{migrate} --stop 'systemctl stop pbx'"));
    sh(
        n1,
        "cd /var/lib; cmp pbx/calls pbx.before-holdfast/calls; test -d pbx.before-holdfast-hidden/hidden",
    );
    let mut class = [0; 8];
    rustix::fs::getxattr(
        n1.root().unwrap() + "/var/lib/pbx/redis",
        "holdfast.class",
        &mut class[..],
    )
    .unwrap();
    assert_eq!(&class, b"database");
    sh(n1, "holdfast drill --yes");
}

const COMPOSE_FILE: &str = "/opt/portsip/pbx/docker-compose-portsip-pbx.yml";
const DOCKER: &str = r#"{"storage-driver": "vfs", "iptables": false, "bridge": "none", "ip-forward": false}"#;
/// The stand-ins speak no SIP, so this answers the profile's probe.
const SIP: &str = r#"use IO::Socket::INET; my $sip = IO::Socket::INET->new(Proto => 'udp');
setsockopt($sip, 0, 15, 1); $sip->bind(5060, inet_aton('10.0.0.130')); # 15 is IP_FREEBIND.
while ($sip->recv(my $text, 4096)) { $text =~ s/^.*/SIP\/2.0 200 OK\r/; $sip->send($text) }"#;

#[test]
fn running_containers_are_migrated_with_the_portsip_profile() {
    let Some(compose) = containers::compose_program() else {
        return skip(containers::NO_COMPOSE);
    };
    let machines = Machines::boot_with_pbx(ADDRESSES, VIP).unwrap();
    let ([n1, ..], image) = (install(&machines), tempfile::NamedTempFile::new().unwrap());
    engine::write_image(image.path(), "22");
    let file = containers::PORTSIP_FILE
        .replace("${HOLDFAST_MOUNT}", "/var/lib/portsip")
        .replace("${HOLDFAST_NODE}", "pbx");
    for machine in machines.all() {
        sh(machine, "mkdir -p /opt/portsip/pbx/faults /etc/docker");
        for (path, text) in [
            (COMPOSE_FILE, &*file),
            ("/etc/docker/daemon.json", DOCKER),
            ("/root/sip", SIP),
        ] {
            write(machine, path, text);
        }
        fs::copy(&compose, machine.root().unwrap() + "/usr/bin/docker-compose").unwrap();
        fs::copy(&image, machine.root().unwrap() + "/root/image").unwrap();
        sh(
            machine,
            "systemd-run perl /root/sip; systemctl start docker || journalctl -u docker; docker import /root/image pbx:22",
        );
    }
    set_up(&machines, QUICK_SETUP, "");
    sh(
        n1,
        &format!(
            "ip address add {VIP}/24 dev eth0; mkdir -p /var/lib/portsip/pbx
        docker run --detach --name other --network host --volume /var/lib/portsip/pbx:/data pbx:22 sleep 1000
        docker-compose --progress quiet --file {COMPOSE_FILE} up --detach"
        ),
    );
    let [_, _, _, migrate] = blocks("portsip", "An existing site");
    refused(n1, &format!("echo yes | {migrate}"), "in the container other");
    sh(n1, "! grep stop /var/lib/portsip/pbx/log");
    sh(n1, &format!("docker rm --force other; echo yes | {migrate}"));
    assert_eq!(sh(n1, "grep -c stop /var/lib/portsip/pbx/log"), "17");
    wait_output(n1, "grep -c start /var/lib/portsip/pbx/log", "34");
    assert_eq!(sh(n1, "grep -c start /var/lib/portsip.before-holdfast/pbx/log"), "17");
    sh(n1, "holdfast wait; holdfast drill --yes");
}
