//! The VIP among other hosts and programs: routers, NAT, the node's own connections, and a host that has the address.

use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;

use holdfast_tests::clock::pause;
use holdfast_tests::lab::{LabOptions, router};
use rustls::pki_types::PrivatePkcs8KeyDer;
use rustls::{ClientConfig, ClientConnection, RootCertStore, ServerConfig, ServerConnection, StreamOwned};

use super::reachability::sh;
use super::wait_held;
use crate::common::{lab, log, ready, seconds, wait_other, wait_problem, wait_status};

fn shake_hands(mut phone: TcpStream, pbx: &mut TcpStream) -> StreamOwned<ClientConnection, TcpStream> {
    let (made, mut roots) = (
        rcgen::generate_simple_self_signed(["pbx".to_owned()]).unwrap(),
        RootCertStore::empty(),
    );
    roots.add(made.cert.der().clone()).unwrap();
    let key = PrivatePkcs8KeyDer::from(made.signing_key.serialize_der());
    let server = ServerConfig::builder_with_provider(holdfast_config::tls::provider())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![made.cert.der().clone()], key.into());
    let client = ClientConfig::builder_with_provider(holdfast_config::tls::provider())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    let mut client = ClientConnection::new(Arc::new(client), "pbx".try_into().unwrap()).unwrap();
    std::thread::scope(|scope| {
        scope.spawn(|| {
            ServerConnection::new(Arc::new(server.unwrap()))
                .unwrap()
                .complete_io(pbx)
                .unwrap()
        });
        client.complete_io(&mut phone).unwrap();
    });
    StreamOwned::new(client, phone)
}

#[test]
fn phones_behind_nat_are_reset_and_the_old_nodes_sockets_fail() {
    let lab = lab(LabOptions::default());
    let (old, home) = (ready(&lab), router::add(lab.id()).unwrap());
    wait_held(&lab, &old);
    let rules = "flush ruleset; table ip router { chain out { type nat hook postrouting priority 100; masquerade; }; \
                 chain in { type filter hook input priority 0; meta l4proto tcp drop; }; \
                 chain through { type filter hook forward priority 0; ct state invalid drop; }; }";
    sh(&lab, "router", &format!("nft '{rules}'"));
    sh(&lab, "phones", "ip route add default via 198.51.100.1");
    let listen = |name| {
        lab.node(name)
            .netns()
            .run(|| Ok(TcpListener::bind("0.0.0.0:5061")?))
            .unwrap()
    };
    let (listener, _others) = (
        listen(old.name()),
        Vec::from_iter(lab.others(old.name()).iter().map(|it| listen(it.name()))),
    );
    let connect = || {
        let phone = home.run(|| Ok(TcpStream::connect((lab.vip(), 5061))?)).unwrap();
        let ends = [phone, listener.accept().unwrap().0];
        for (mut from, mut to) in [(&ends[0], &ends[1]), (&ends[1], &ends[0])] {
            to.set_read_timeout(Some(seconds(20))).unwrap();
            from.write_all(&[0]).and_then(|()| to.read_exact(&mut [0])).unwrap();
        }
        ends
    };
    let (mut plain, [phone, mut pbx]) = (Vec::from_iter((0..40).map(|_| connect())), connect());
    let mut encrypted = shake_hands(phone, &mut pbx);
    pause(seconds(2));

    lab.cut(old.name()).unwrap();
    wait_other(&lab, &old);
    assert_eq!(encrypted.read(&mut [0]).unwrap_err().kind(), ErrorKind::ConnectionReset);
    for [phone, _] in &mut plain {
        assert_eq!(phone.read(&mut [0]).unwrap_err().kind(), ErrorKind::ConnectionReset);
    }
    assert!(
        pbx.take_error().unwrap().is_none(),
        "a node in a hold keeps its connections"
    );
    lab.heal().unwrap();
    assert_eq!(pbx.read(&mut [0]).unwrap_err().kind(), ErrorKind::ConnectionAborted);
}

#[test]
fn learned_redirects_and_path_mtus_stay() {
    let lab = lab(LabOptions::default());
    let (active, phones) = (ready(&lab), router::PHONES_ADDRESS);
    router::add(lab.id()).unwrap();
    let via = lab.id().address("router");
    sh(&lab, "router", "ip link set wan0 mtu 1300");
    sh(
        &lab,
        "switch",
        &format!("sysctl -w net.ipv4.ip_forward=1; ip route add {phones} via {via}"),
    );
    for node in lab.nodes() {
        sh(&lab, node.name(), &format!("ip route flush exact {phones}/32"));
    }
    wait_held(&lab, &active);
    sh(
        &lab,
        active.name(),
        &format!("sleep 1; ping -c 4 -W 1 {phones}; ping -c 2 -W 1 -s 1400 -M do {phones} || true"),
    );
    pause(seconds(7));
    let route = sh(&lab, active.name(), &format!("ip route get {phones}"));
    for part in [format!("via {via} "), format!("src {} ", lab.vip()), "mtu 1300".into()] {
        assert!(route.contains(&part), "{route}");
    }
    assert!(!log(&active, "vip-agent").contains("[vip-"));
}

#[test]
fn the_routes_of_tunnels_keep_their_sources() {
    let lab = lab(LabOptions::default());
    let (active, vip, via) = (ready(&lab), lab.vip(), lab.id().address("client"));
    wait_held(&lab, &active);
    let own = lab.id().address(active.name());
    let script = format!(
        "set -e; ip link add tun9 up type veth peer name end9; ip link set end9 up; ip address add 172.30.0.1/24 dev tun9
        ip route add 172.31.0.0/16 dev tun9 src {vip}; ip rule add table 100; ip rule add table 220
        ip route add 172.29.0.0/16 via {via} src 172.30.0.1 table 100; ip route add 172.28.0.0/16 via {via} src {own} table 220
        ip route add 172.27.0.0/16 via {via} src {own} table 100; sleep 7
        for network in 31 29 28 27; do ip route get 172.$network.0.1 | grep -o 'src [^ ]*'; done"
    );
    assert_eq!(
        sh(&lab, active.name(), &script).trim(),
        format!("src {vip}\nsrc 172.30.0.1\nsrc {own}\nsrc {vip}")
    );
}

#[test]
fn a_changed_vip_is_taken_from_its_owner_only_by_order() {
    let lab = lab(LabOptions::default());
    wait_held(&lab, &ready(&lab));
    pause(seconds(1));
    let taken = format!("{}/24", lab.id().address("client"));
    for node in lab.nodes() {
        let text = std::fs::read_to_string(node.files().config()).unwrap();
        std::fs::write(
            node.files().config(),
            text.replace(&format!("{}/24", lab.vip()), &taken),
        )
        .unwrap();
    }
    let refusal = lab.nodes()[0]
        .exec_within(&["holdfast", "config", "apply"], seconds(60))
        .unwrap();
    assert!(
        String::from_utf8_lossy(&refusal.stderr).contains("another host has"),
        "{refusal:?}"
    );
    lab.nodes().iter().for_each(|node| node.kill().unwrap());
    lab.nodes().iter().for_each(|node| drop(node.start().unwrap()));
    let asked = &lab.nodes()[0];
    wait_problem(asked, "vip-in-use", &["holdfast vip take"]);
    let active = lab.wait_active(seconds(5)).unwrap();
    pause(seconds(15));
    wait_problem(asked, "vip-in-use", &[]);
    let output = asked.exec_within(&["holdfast", "vip", "take"], seconds(60)).unwrap();
    assert!(output.status.success(), "{output:?}");
    wait_status(asked, &[&format!("VIP {taken} on {active}")]);
}
