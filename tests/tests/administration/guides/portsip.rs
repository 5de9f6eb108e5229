//! The README's commands on a server that is laid out as PortSIP's scripts leave it, with stand-ins for the containers.

use holdfast_tests::containers::{self, engine};

use super::*;
use crate::common::skip::skip;

const COMPOSE_FILE: &str = "/opt/portsip/pbx/docker-compose-portsip-pbx.yml";
const IM_FILE: &str = "/opt/portsip/im-server-only/docker-compose.yml";
const DOCKER: &str = r#"{"storage-driver": "vfs", "iptables": false, "bridge": "none", "ip-forward": false}"#;
/// The stand-in containers do not speak SIP, so this script answers SIP requests while the call manager runs.
const SIP: &str = r"use IO::Socket::INET; my $sip = IO::Socket::INET->new(Proto => 'udp', LocalAddr => '0.0.0.0:5060', ReuseAddr => 1);
while ($sip->recv(my $text, 4096)) { $text =~ s/^.*/SIP\/2.0 200 OK\r/; $sip->send($text) if IO::Socket::INET->new('127.0.0.1:8080') }";
const SIP_UNIT: &str = "[Service]\nExecStart=perl /root/sip\n[Install]\nWantedBy=multi-user.target\n";
/// firewalld drops new connections while it reloads, which takes this long on a busy server.
const SLOW_RELOAD: &str = r#"#!/bin/sh
if [ "$1" = --reload ]; then
    nft 'add table inet reload; add chain inet reload input { type filter hook input priority 0; }; add rule inet reload input ct state new drop'
    sleep 25
    nft delete table inet reload && touch /root/reloaded
fi
exec /usr/bin/firewall-cmd "$@"
"#;
const COUNT: &str = "docker ps --quiet | wc -l";

fn install_portsip(server: &Machine) {
    engine::write_image((server.root().unwrap() + "/root/image").as_ref(), "22");
    let file = containers::PORTSIP_FILE
        .replace("${HOLDFAST_MOUNT}", "/var/lib/portsip")
        .replace("${HOLDFAST_NODE}", "pbx")
        .replace(":/faults", ":/faults:ro");
    sh(
        server,
        "mkdir -p /opt/portsip/pbx /opt/portsip/im-server-only /var/lib/portsip/pbx",
    );
    write(server, COMPOSE_FILE, &file);
    write(
        server,
        IM_FILE,
        &format!(
            "{}services:\n  im: {{<<: *service, command: [im]}}\n",
            file.split("services:").next().unwrap()
        ),
    );
    write(
        server,
        "/etc/network/interfaces",
        &format!("auto eth0\niface eth0 inet static\n    address {VIP}/24\n"),
    );
    sh(
        server,
        &format!(
            "ip -4 address flush eth0; ifup eth0; docker import /root/image pbx:22
            echo script >/opt/portsip/pbx_ctl.sh; echo password >/opt/portsip/pbx/.configure_pbx
            firewall-cmd --permanent --new-service=portsip-pbx; firewall-cmd --permanent --service=portsip-pbx --add-port=5060/udp
            firewall-cmd --permanent --add-service=portsip-pbx; firewall-cmd --reload
            for file in {COMPOSE_FILE} {IM_FILE}; do docker-compose --progress quiet --file $file up --detach; done"
        ),
    );
}

#[test]
fn the_readme_leads_from_one_server_to_a_passed_drill_and_back() {
    let Some(compose) = containers::compose_program() else {
        return skip(containers::NO_COMPOSE);
    };
    let mut machines = Machines::boot_with_pbx(ADDRESSES, VIP).unwrap();
    let [n1, n2, n3] = install(&machines);
    for machine in machines.all() {
        sh(machine, "mkdir -p /etc/docker");
        for (path, text) in [
            ("/etc/docker/daemon.json", DOCKER),
            ("/root/sip", SIP),
            ("/etc/systemd/system/sip.service", SIP_UNIT),
        ] {
            write(machine, path, text);
        }
        fs::copy(&compose, machine.root().unwrap() + "/usr/bin/docker-compose").unwrap();
        sh(
            machine,
            "systemctl enable --now firewalld docker sip; firewall-cmd --state",
        );
    }
    install_portsip(n1);
    wait_phone(&machines);
    let [readme] = blocks("../README", "Install");
    let commands = Vec::from_iter(readme.lines().map(|line| line.split(" #").next().unwrap().trim()));
    let [_, setup, _, migrate, drill, leave] = commands[..] else {
        panic!("{commands:?}")
    };

    let advice = Terminal::start(n1, setup, "10.0.0.132\n10.0.0.133\n\n\n10.0.0.131\n").finish(1);
    sh(n1, "test ! -e /etc/holdfast/holdfast.toml");
    sh(
        n1,
        &Vec::from_iter(advice.lines().filter(|line| line.starts_with("  "))).join("\n"),
    );
    assert_eq!(
        sh(n1, "ifdown eth0; ifup eth0; hostname -I").lines().last(),
        Some("10.0.0.130 10.0.0.131")
    );
    let terminal = Terminal::start(n1, setup, "10.0.0.132\n10.0.0.133\n10.0.0.131\n\nyes\n");
    for (machine, join) in [n2, n3].into_iter().zip(terminal.joins()) {
        sh(machine, &format!("echo yes | {join}; systemctl restart firewalld"));
    }
    terminal.finish(0);
    let stranger = || {
        Ok(std::net::TcpStream::connect_timeout(
            &"10.0.0.132:7401".parse()?,
            Duration::from_secs(2),
        )?)
    };
    assert!(machines.switch_netns().run(stranger).is_err());

    refused(n1, &format!("echo {VIP}/24 | {migrate}"), "is still in use");
    sh(
        n1,
        "docker tag pbx:22 old; mkdir /root/new; tar -c -C /root new | docker import - pbx:22",
    );
    refused(n1, &format!("{migrate} --vip {VIP}/24 --yes"), "docker tag sha256");
    sh(n1, "docker tag old pbx:22; ! grep stop /var/lib/portsip/pbx/log");
    write(n2, "/usr/local/bin/firewall-cmd", SLOW_RELOAD);
    sh(n2, "chmod +x /usr/local/bin/firewall-cmd");
    let output = Terminal::start(n1, migrate, &format!("{VIP}/24\nyes\nyes\n")).finish(0);
    sh(n2, "rm /root/reloaded /usr/local/bin/firewall-cmd");
    assert!(!output.contains("[node-not-ready]"), "{output}");
    assert!(output.contains("n2: Copied the image pbx:22") && output.contains("/etc/network/interfaces"));
    assert_eq!(sh(n1, "grep -c stop /var/lib/portsip.before-holdfast/pbx/log"), "18");
    assert!(sh(n1, &format!("echo yes | {drill}")).contains("The drill passed"));
    wait_phone(&machines);
    wait_output(active(&machines), COUNT, "18");
    sh(n1, &format!("! grep {VIP} /etc/network/interfaces && holdfast wait"));

    stock_updates::raise_nothing(active(&machines), n1, "containerd firewalld");

    // The replacement machine has another address, and has Docker and firewalld but nothing of PortSIP.
    sh(
        n3,
        &format!(
            "systemctl stop vip-agent holdfast; {}; apt install /tmp/holdfast.deb; docker system prune --all --force
            rm -r /opt/portsip /etc/firewalld/services/* /etc/firewalld/zones/*; systemctl restart firewalld
            ip -4 address flush eth0; ip address add 10.0.0.143/24 dev eth0",
            blocks::<2>("install", "Uninstall").join("\n")
        ),
    );
    let token = wait_output(
        n1,
        "holdfast node replace n3 --addr 10.0.0.143 --ca /etc/holdfast/ca",
        "holdfast-join-",
    );
    Terminal::start(n3, "holdfast join --file - --open-ports", &token).finish(0);
    sh(
        n3,
        "cat /opt/portsip/pbx_ctl.sh /opt/portsip/pbx/.configure_pbx; holdfast wait; holdfast switchover n3",
    );
    sh(n2, "! firewall-cmd --list-rich-rules | grep 10.0.0.133");
    wait_phone(&machines);

    sh(
        n3,
        &format!("echo since >/var/lib/portsip/pbx/since; echo yes | {leave}; apt purge holdfast"),
    );
    wait_phone(&machines);
    for machine in [n1, n2] {
        wait_left(machine);
        assert_eq!(
            sh(machine, &format!("firewall-cmd --list-rich-rules; {COUNT}")).trim(),
            "0"
        );
    }
    machines.boot_again("n3").unwrap();
    wait_phone(&machines);
    wait_output(
        &machines.all()[2],
        &format!("cat /var/lib/portsip/pbx/since; {COUNT}"),
        "since\n18",
    );
}
