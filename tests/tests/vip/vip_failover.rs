//! What clients see when the VIPs move: a silent former holder, reset connections, and addresses moved by commands.

use std::fs;
use std::io::{ErrorKind, Read as _};
use std::net::{IpAddr, Ipv6Addr, SocketAddr, TcpListener, TcpStream};
use std::time::Duration;

use crate::common::{PATIENCE, holds_vip, lab, ready, seconds, status, wait_other, wait_problem, wait_status};
use holdfast_tests::clock::{pause, wait_for};
use holdfast_tests::lab::{Lab, LabOptions, Node};

const VIP_6: Ipv6Addr = Ipv6Addr::new(0xfd00, 0, 0, 0, 0, 0, 0, 0x130);

fn with_ipv6() -> LabOptions {
    LabOptions::default().set("vip.additional_addresses", vec![format!("{VIP_6}/64 dev eth0")])
}

fn succeeds(lab: &Lab, machine: &str, script: &str) -> bool {
    let words = ["sh", "-ec", script];
    let output = if machine == "client" {
        lab.client(&words)
    } else {
        lab.exec(machine, &words)
    };
    output.unwrap().status.success()
}

fn run(lab: &Lab, machine: &str, script: &str) {
    assert!(succeeds(lab, machine, script), "`{script}` failed on {machine}");
}

fn wait_held(lab: &Lab, node: &Node) {
    wait_status(node, &[&format!("VIP {VIP_6}/64 on {}", node.name())]);
    assert!(holds_vip(lab, node.name()));
}

/// Asserts that the former holder of the VIPs stops answering after `fault`. The addresses are made permanent, so only
/// the gate (the kernel's packet filter for the VIP) can silence them.
fn the_former_holder_falls_silent(fault: fn(&Node)) {
    let lab = lab(with_ipv6());
    let old = ready(&lab);
    run(&lab, "client", "ip addr add fd00::99/64 dev eth0 nodad");
    wait_held(&lab, &old);
    wait_status(&old, &["VIP fencing: kernel gate"]);
    let (vip, old_mac) = (lab.vip(), lab.id().hardware_text(old.name()));
    let answers_at = |address: IpAddr, mac: &str| {
        let script = format!("ip neigh replace {address} lladdr {mac} dev eth0; ping -c 1 -W 0.5 {address}");
        succeeds(&lab, "client", &script)
    };
    let vips = [vip.into(), VIP_6.into()];
    assert_eq!(vips.map(|address| answers_at(address, &old_mac)), [true; 2]);

    fault(&old);
    run(
        &lab,
        old.name(),
        &format!(
            "ip addr replace {vip}/32 dev eth0; ip addr replace {VIP_6}/128 dev eth0 nodad
             ip route replace fd00::/64 dev eth0; nft flush ruleset
             tc qdisc replace dev eth0 clsact; tc qdisc del dev eth0 clsact"
        ),
    );
    let new = wait_other(&lab, &old);
    wait_held(&lab, &new);
    assert!(
        !new.log_tails(200).contains("is using the VIP"),
        "the former holder has answered a probe"
    );
    let new_mac = lab.id().hardware_text(new.name());
    assert_eq!(vips.map(|address| answers_at(address, &old_mac)), [false; 2]);
    assert_eq!(vips.map(|address| answers_at(address, &new_mac)), [true; 2]);

    // Once the former holder has deleted the address, it reaches the VIP like any other client, although its gate is
    // closed.
    run(
        &lab,
        old.name(),
        &format!("ip addr del {vip}/32 dev eth0; ping -c 1 -W 2 {vip}"),
    );
}

#[test]
fn a_frozen_holder_is_silent_although_its_firewall_is_flushed() {
    the_former_holder_falls_silent(|node| node.pause().unwrap());
}

#[test]
fn a_killed_holder_is_silent_although_it_still_has_the_addresses() {
    the_former_holder_falls_silent(|node| node.kill().unwrap());
}

/// Listens on port 5061, and forwards port 5062 to it as Docker forwards a published port. The forwarded connections
/// end at the static address, so only conntrack knows that they belong to the VIP.
fn listen(lab: &Lab, node: &Node) -> TcpListener {
    let (vip, own) = (lab.vip(), lab.id().address(node.name()));
    let rule = format!("ip daddr {vip} tcp dport 5062 dnat to {own}:5061");
    let table = format!("table ip docker {{ chain pre {{ type nat hook prerouting priority dstnat; {rule}; }}; }}");
    run(lab, node.name(), &format!("nft '{table}'"));
    node.netns().run(|| Ok(TcpListener::bind("[::]:5061")?)).unwrap()
}

#[test]
fn idle_tcp_clients_are_reset_after_a_switchover_and_after_a_cut() {
    let lab = lab(with_ipv6());
    ready(&lab);
    run(&lab, "client", "ip addr add fd00::99/64 dev eth0 nodad");
    let _listeners: Vec<_> = lab.nodes().iter().map(|node| listen(&lab, node)).collect();
    let targets: [SocketAddr; 3] = [(lab.vip(), 5061).into(), (lab.vip(), 5062).into(), (VIP_6, 5061).into()];
    for is_cut in [false, true] {
        let old = ready(&lab);
        wait_held(&lab, &old);
        let connect = |target| {
            lab.client_netns()
                .run(|| Ok(TcpStream::connect_timeout(&target, seconds(5))?))
                .unwrap()
        };
        let clients = targets.map(connect);
        pause(seconds(1));
        if is_cut {
            lab.cut(old.name()).unwrap();
        } else {
            run(&lab, old.name(), "holdfast switchover");
        }
        wait_other(&lab, &old);
        for (mut client, target) in clients.iter().zip(targets) {
            client.set_read_timeout(Some(seconds(10))).unwrap();
            let ended = client.read(&mut [0]).map_err(|error| error.kind());
            assert_eq!(
                ended,
                Err(ErrorKind::ConnectionReset),
                "{target}, cut: {is_cut}\n{}",
                lab.log_tails(20)
            );
        }
    }
}

#[test]
fn a_tcp_client_is_reset_only_when_its_port_listens_again() {
    let lab = lab(LabOptions::default());
    let old = ready(&lab);
    let _listener = listen(&lab, &old);
    let mut client = lab
        .client_netns()
        .run(|| Ok(TcpStream::connect((lab.vip(), 5061))?))
        .unwrap();
    client.set_read_timeout(Some(seconds(4))).unwrap();
    pause(seconds(1));
    lab.cut(old.name()).unwrap();
    let new = wait_other(&lab, &old);
    assert_eq!(client.read(&mut [0]).unwrap_err().kind(), ErrorKind::WouldBlock);
    let _listener = listen(&lab, &new);
    assert_eq!(client.read(&mut [0]).unwrap_err().kind(), ErrorKind::ConnectionReset);
}

#[test]
fn each_of_two_vips_on_one_interface_is_the_source_for_its_own_network() {
    let lab = lab(LabOptions::default().set("vip.additional_addresses", vec!["192.168.5.10/24 dev eth0"]));
    let active = ready(&lab);
    wait_status(&active, &["VIP 192.168.5.10/24 on n"]);
    // The agent checks its routes again every five seconds. One VIP's routes must not replace the other's then.
    for _ in 0..2 {
        run(
            &lab,
            active.name(),
            "ip route get 192.168.5.1 | grep 'src 192.168.5.10 '",
        );
        run(
            &lab,
            active.name(),
            &format!("ip route get 192.0.2.1 | grep 'src {} '", lab.vip()),
        );
        pause(Duration::from_millis(5500));
    }
    run(
        &lab,
        "client",
        "ip addr add 192.168.5.1/24 dev eth0; ping -c 1 -W 2 192.168.5.10",
    );
}

#[test]
fn the_commands_follow_the_role_and_a_failing_one_is_reported_and_moves_it() {
    let script = "echo $HOLDFAST_VIP_ACTION $HOLDFAST_NODE $HOLDFAST_VIP >> {dir}/../calls
                  if test -e {dir}/hangs; then sleep 60; fi";
    let options = LabOptions::default()
        .set("vip.acquire", vec!["/bin/sh", "-c", script])
        .set("vip.release", vec!["/bin/sh", "-c", script])
        .set("vip.command_timeout_ms", 1500)
        .set("vip.command_attempts", 2);
    let lab = lab(options);
    let first = ready(&lab);
    let (second, third) = (lab.others(first.name())[0], lab.others(first.name())[1]);
    let calls = || fs::read_to_string(first.dir().join("../calls")).unwrap_or_default();
    let line = |action: &str, node: &Node| format!("{action} {} {}\n", node.name(), lab.vip());
    wait_for("the first acquire", PATIENCE, || {
        Ok((calls() == line("acquire", &first)).then_some(()))
    })
    .unwrap();

    fs::write(second.dir().join("hangs"), "").unwrap();
    run(
        &lab,
        first.name(),
        &format!("holdfast switchover --to {}", second.name()),
    );
    wait_problem(third, "vip-acquire-failed", &["did not finish"]);
    let last = wait_other(&lab, second);
    let expected = [
        line("acquire", &first),
        line("release", &first),
        line("acquire", second).repeat(2),
        line("release", second).repeat(2),
        line("acquire", &last),
    ];
    let all_ran = wait_for("all commands", PATIENCE, || {
        Ok((calls() == expected.concat()).then_some(()))
    });
    all_ran.unwrap_or_else(|_| panic!("{}\n{}", calls(), status(third)));
    wait_problem(third, "vip-release-failed", &["holdfast clear"]);
}
