//! The verbs on a real kernel: an address that runs out by itself, routes that stay whole, the source of what the node sends.

use crate::common::*;
use holdfast_config::Vip;
use vip_agent::netlink::{Netlink, PROTOCOL};

fn open(address: &str, prefix: u8) -> Netlink {
    Netlink::open(&Vip::new(address.parse().expect("an address"), prefix)).expect("a netlink socket")
}

fn open_on(interface: &str, address: &str, prefix: u8) -> Netlink {
    let mut vip = Vip::new(address.parse().expect("an address"), prefix);
    vip.interface = Some(interface.to_owned());
    Netlink::open(&vip).expect("a netlink socket")
}

/// Adds or renews the VIP, and makes it the source of the routes.
async fn hold(netlink: &mut Netlink) {
    netlink.put_address().await.expect("added");
    netlink.set_source().await.expect("source set");
}

async fn release(netlink: &mut Netlink) {
    netlink.clear_source().await.expect("source cleared");
    netlink.drop_address().await.expect("dropped");
}

/// One renewal, and the address stays for at least 0.9 s and goes by itself. When exactly it goes is the kernel's affair: it
/// looks once a second at most, and has to wait for its locks, so a new owner asks the network as well.
async fn runs_out(address: &'static str, prefix: u8, beyond: &str) {
    let before = own_routes().await;
    let mut netlink = open(address, prefix);
    let asked = boot_ms();
    netlink.put_address().await.expect("added");
    assert!(netlink.read_address().await.expect("read") && has(address).await);
    netlink.set_source().await.expect("source set");
    while netlink.read_address().await.expect("read") {
        assert!(boot_ms() - asked < 15_000, "{address} doesn't run out");
        sleep(5).await;
    }
    let lasted = boot_ms() - asked;
    assert!(lasted >= 900, "gone after {lasted} ms");
    // Nobody has cleared anything, and still nothing is sent with the address that is gone.
    assert!(!source_towards(beyond).await.to_string().contains(address));
    netlink.clear_source().await.expect("source cleared");
    assert_eq!(own_routes().await, before, "the node's own routes are whole");
}

#[test]
fn an_address_that_is_not_renewed_runs_out_and_leaves_the_nodes_routes_whole() {
    in_namespace_alone(|| async { runs_out(VIP, 24, "192.0.2.1").await });
}

#[test]
fn an_ipv6_address_runs_out_too() {
    in_namespace_alone(|| async { runs_out(VIP_6, 64, "2001:db8::1").await });
}

#[test]
fn a_renewed_address_stays() {
    in_namespace(|| async {
        let (mut four, mut six) = (open(VIP, 24), open(VIP_6, 64));
        for _ in 0..15 {
            four.put_address().await.expect("renewed");
            six.put_address().await.expect("renewed");
            sleep(200).await;
            assert!(has(VIP).await && has(VIP_6).await);
        }
        assert!(!four.drop_address().await.expect("dropped"));
        assert!(!six.drop_address().await.expect("dropped"));
        assert!(!has(VIP).await && !has(VIP_6).await);
    });
}

#[test]
fn unbound_traffic_has_the_address_as_source_while_it_is_held() {
    in_namespace(|| async {
        let before = own_routes().await;
        let mut netlink = open(VIP, 24);
        assert_eq!(source_towards("192.0.2.1").await.to_string(), STATIC);
        hold(&mut netlink).await;
        assert_eq!(source_towards("192.0.2.1").await.to_string(), VIP);
        assert_eq!(source_towards("10.99.0.7").await.to_string(), VIP);
        // Another interface's network isn't drawn to ours, and the machine itself is spoken to as ever.
        assert_eq!(source_towards("172.17.0.5").await.to_string(), "172.17.0.1");
        assert_eq!(source_towards("127.0.0.1").await.to_string(), "127.0.0.1");
        // Replication binds the static address.
        let bound = tokio::net::UdpSocket::bind((STATIC, 0)).await.expect("bound");
        bound.connect(("10.99.0.2", 9)).await.expect("a route");
        assert_eq!(bound.local_addr().expect("bound").ip().to_string(), STATIC);
        netlink.clear_source().await.expect("source cleared");
        assert_eq!(source_towards("192.0.2.1").await.to_string(), STATIC);
        netlink.drop_address().await.expect("dropped");
        assert_eq!(own_routes().await, before);
    });
}

#[test]
fn unbound_ipv6_traffic_has_the_address_as_source_while_it_is_held() {
    in_namespace(|| async {
        let before = own_routes().await;
        let mut netlink = open(VIP_6, 64);
        netlink.put_address().await.expect("added");
        assert_eq!(source_towards("2001:db8::1").await.to_string(), STATIC_6);
        netlink.set_source().await.expect("source set");
        assert_eq!(source_towards("2001:db8::1").await.to_string(), VIP_6);
        assert_eq!(source_towards("fd99::7").await.to_string(), VIP_6);
        assert_eq!(source_towards("::1").await.to_string(), "::1");
        netlink.set_source().await.expect("set twice is the same");
        release(&mut netlink).await;
        assert_eq!(source_towards("2001:db8::1").await.to_string(), STATIC_6);
        assert_eq!(own_routes().await, before);
    });
}

#[test]
fn our_copies_follow_the_nodes_routes_and_are_left_alone_when_they_are_right() {
    in_namespace(|| async {
        let ours = || ip(format!("route show proto {PROTOCOL}"));
        let mut netlink = open(VIP, 24);
        hold(&mut netlink).await;
        let first = ours().await;
        assert_eq!(
            first.lines().count(),
            5,
            "the halves of the default route and of the network's, and the link-local network: {first}"
        );
        hold(&mut netlink).await;
        assert_eq!(ours().await, first);
        ip("route del default").await;
        ip("route add default via 10.99.0.253").await;
        ip("route add 192.0.2.0/24 via 10.99.0.9 metric 50").await;
        ip("route add 172.18.0.0/16 dev w0").await;
        hold(&mut netlink).await;
        let second = ours().await;
        assert!(second.contains("0.0.0.0/1 via 10.99.0.253"), "{second}");
        assert!(second.contains("192.0.2.128/25 via 10.99.0.9"), "{second}");
        assert!(!second.contains("10.99.0.254") && !second.contains("w0"), "{second}");
        assert_eq!(second.lines().count(), 7, "{second}");
        assert_eq!(source_towards("192.0.2.1").await.to_string(), VIP);
        netlink.clear_source().await.expect("source cleared");
        assert_eq!(ours().await, "");
    });
}

/// Of two ways to one destination one is gone. The kernel takes no route that says so.
#[test]
fn a_way_that_is_gone_keeps_no_source_away() {
    in_namespace(|| async {
        let mut netlink = open(VIP, 24);
        netlink.put_address().await.expect("added");
        ip("route add 198.51.100.0/24 nexthop via 10.99.0.5 nexthop via 172.17.0.5").await;
        ip("link set w1 down").await;
        let there = ip("route show 198.51.100.0/24").await;
        assert!(there.contains("linkdown"), "{there}");
        netlink.set_source().await.expect("source set");
        assert_eq!(source_towards("198.51.100.1").await.to_string(), VIP);
        let ours = || ip(format!("route show proto {PROTOCOL}"));
        let first = ours().await;
        netlink.set_source().await.expect("set twice is the same");
        assert_eq!(ours().await, first);
        // Its interface is switched off as well.
        ip("link set w0 down").await;
        netlink.set_source().await.expect("source set");
        assert_eq!(source_towards("198.51.100.1").await.to_string(), VIP);
        let first = ours().await;
        netlink.set_source().await.expect("set twice is the same");
        assert_eq!(ours().await, first);
        netlink.clear_source().await.expect("source cleared");
    });
}

/// Only the kernel's choice of a source is examined. No packet is sent.
#[test]
fn link_local_destinations_keep_the_nodes_own_source() {
    in_namespace(|| async {
        ip("route add 169.254.7.7 via 10.99.0.9").await;
        for (vip, prefix) in [(VIP, 24), ("10.77.0.1", 32)] {
            let mut netlink = open(vip, prefix);
            for _ in 0..2 {
                hold(&mut netlink).await;
            }
            for (to, source) in [("169.254.1.1", STATIC), ("169.254.7.7", STATIC), ("169.255.0.1", vip)] {
                assert_eq!(source_towards(to).await.to_string(), source, "{to}");
            }
            release(&mut netlink).await;
            assert_eq!(ip(format!("route show proto {PROTOCOL}")).await, "");
        }
    });
}

#[test]
fn a_route_replaced_by_hand_holds() {
    in_namespace(|| async {
        let mut netlink = open(VIP, 24);
        hold(&mut netlink).await;
        ip("route replace default via 10.99.0.253").await;
        hold(&mut netlink).await;
        assert!(ip("route get 203.0.113.1").await.contains("via 10.99.0.253"));
        assert_eq!(source_towards("203.0.113.1").await.to_string(), VIP);
        release(&mut netlink).await;
        assert!(ip("route get 203.0.113.1").await.contains("via 10.99.0.253"));
        assert_eq!(source_towards("203.0.113.1").await.to_string(), STATIC);
    });
}

#[test]
fn a_table_behind_a_rule_has_the_vip_as_source_until_it_expires() {
    in_namespace_alone(|| async {
        for (family, vip, own, gateway, trunk) in [
            ("-4", VIP, STATIC, "10.99.0.9", "192.0.2.1"),
            ("-6", VIP_6, STATIC_6, "fd99::9", "2001:db8::1"),
        ] {
            ip(format!("{family} route add default via {gateway} src {own} table 1000")).await;
            ip(format!("{family} rule add to {trunk} table 1000")).await;
            ip(format!("{family} rule add table main suppress_prefixlength 0")).await;
            let mut netlink = open(vip, if family == "-4" { 24 } else { 64 });
            for _ in 0..2 {
                hold(&mut netlink).await;
            }
            assert_eq!(source_towards(trunk).await.to_string(), vip);
            assert!(
                ip(format!("route get {trunk}"))
                    .await
                    .contains(&format!("via {gateway} "))
            );
            while netlink.read_address().await.expect("read") {
                sleep(20).await;
            }
            assert_eq!(source_towards(trunk).await.to_string(), own);
            netlink.clear_source().await.expect("source cleared");
            assert_eq!(ip(format!("{family} route show table all proto {PROTOCOL}")).await, "");
        }
    });
}

#[test]
fn a_vip_from_the_network_files_takes_no_address_or_route_with_it() {
    in_namespace(|| async {
        ip("-4 addr flush dev v0").await;
        for address in [VIP, STATIC] {
            ip(format!("addr add {address}/24 dev v0")).await;
        }
        ip(format!("route add default via 10.99.0.254 src {VIP}")).await;
        assert!(!open(VIP, 24).drop_address().await.expect("dropped"));
        for host in ["10.99.0.7", "192.0.2.1"] {
            assert_eq!(source_towards(host).await.to_string(), STATIC);
        }
    });
}

#[test]
fn what_a_crash_left_behind_is_cleared() {
    in_namespace(|| async {
        let before = own_routes().await;
        let mut crashed = open(VIP, 24);
        hold(&mut crashed).await;
        // Set by hand, for ever, on another interface and with another prefix: it goes as well.
        ip(&format!("addr add {VIP}/16 dev w0")).await;
        let mut next = open(VIP, 24);
        assert!(!next.drop_address().await.expect("dropped"));
        next.clear_source().await.expect("source cleared");
        assert_eq!(own_routes().await, before);
        assert!(!has(VIP).await);
    });
}

#[test]
fn the_interface_is_found_by_its_static_address_or_by_name() {
    in_namespace(|| async {
        let found = open(VIP, 24).find_interface().await.expect("found");
        assert!(found.name == "v0" && found.has_link, "{found:?}");
        ip("link set v1 down").await;
        let cut = open(VIP, 24).find_interface().await.expect("found");
        assert!(cut.name == "v0" && !cut.has_link, "{cut:?}");
        let error = open("192.0.2.9", 24)
            .find_interface()
            .await
            .expect_err("no such network here");
        assert!(
            error.to_string().contains("no interface has a static address"),
            "{error}"
        );
        let named = open_on("w0", VIP, 24).find_interface().await;
        assert_eq!(named.expect("found").name, "w0");
        let absent = open_on("eth7", VIP, 24).find_interface().await;
        let error = absent.expect_err("no such interface");
        assert!(error.to_string().contains("there is no interface eth7"), "{error}");
    });
}

#[test]
fn an_interface_without_an_address_gets_a_route_to_the_network_while_it_has_the_vip() {
    in_namespace(|| async {
        let before = own_routes().await;
        for (address, prefix, phone) in [("10.78.0.10", 24, "10.78.0.77"), ("fd78::10", 64, "fd78::77")] {
            let mut netlink = open_on("w1", address, prefix);
            for _ in 0..2 {
                hold(&mut netlink).await;
                let route = ip(format!("route get {phone}")).await;
                assert!(route.contains("dev w1") && !route.contains("via"), "{route}");
                assert_eq!(source_towards(phone).await.to_string(), address);
            }
            release(&mut netlink).await;
        }
        assert_eq!(own_routes().await, before);
    });
}

/// The other interface may carry replication.
#[test]
fn a_network_that_another_interface_is_in_keeps_its_route() {
    in_namespace(|| async {
        let mut netlink = open_on("w1", VIP, 24);
        hold(&mut netlink).await;
        assert!(ip("route get 10.99.0.2").await.contains("dev v0"));
    });
}

#[test]
fn the_vip_of_a_bridge_port_belongs_on_the_bridge_and_needs_the_ports_link() {
    in_namespace(|| async {
        for command in [
            "add br0 type bridge",
            "set v0 master br0",
            "set w1 master br0",
            "set br0 up",
        ] {
            ip(format!("link {command}")).await;
        }
        let netlink = open(VIP, 24);
        assert_eq!(netlink.find_interface().await.expect("found").name, "br0");
        ip("link set v1 down").await;
        assert!(!netlink.find_interface().await.expect("found").has_link);
    });
}

#[test]
fn a_large_table_does_not_displace_the_routes_of_the_main_one() {
    in_namespace(|| async {
        let batch = tempfile::NamedTempFile::new().unwrap();
        let route = |n: u32| format!("route add 100.64.{}.{} via 10.99.0.9 table 100\n", n / 256, n % 256);
        std::fs::write(
            &batch,
            String::from_iter((0..5000).map(route)) + "route add 192.0.2.0/24 via 10.99.0.9\n",
        )
        .unwrap();
        ip(format!("-batch {}", batch.path().display())).await;
        let mut netlink = open(VIP, 24);
        hold(&mut netlink).await;
        assert_eq!(source_towards("192.0.2.1").await.to_string(), VIP);
    });
}
