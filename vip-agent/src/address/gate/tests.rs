//! The programs run in the real kernel. They are attached only inside a network namespace of the test's own thread.

mod refusals;

use std::net::{Ipv6Addr, UdpSocket};
use std::process::Command;

use super::program::LOOPBACK;
use super::*;
use crate::address::frames::{ADVERTISEMENT, SOLICITATION};

const MAC: frames::Mac = [2, 0, 0, 0, 0, 7];
const VIP: [u8; 4] = [127, 0, 0, 9];
const OTHER: [u8; 4] = [127, 0, 0, 8];
const VIP_6: Ipv6Addr = Ipv6Addr::new(0xfd00, 0, 0, 0, 0, 0, 0, 9);
const OTHER_6: Ipv6Addr = Ipv6Addr::new(0xfd01, 0, 0, 0, 0, 0, 0, 9);

fn load() -> Gate {
    Gate::load(&[VIP.into(), VIP_6.into()], &[LOOPBACK]).unwrap()
}

fn in_namespace(test: fn()) {
    let thread = std::thread::spawn(move || {
        // SAFETY: the call takes no pointer and affects only this thread.
        assert_eq!(unsafe { libc::unshare(libc::CLONE_NEWNET) }, 0);
        assert!(
            Command::new("ip")
                .args(["link", "set", "lo", "up"])
                .status()
                .unwrap()
                .success()
        );
        test();
    });
    thread.join().unwrap();
}

fn ipv4(from: [u8; 4], to: [u8; 4]) -> Vec<u8> {
    let mut frame = frame_from(from.into());
    frame[30..34].copy_from_slice(&to);
    frame
}

fn discovery(kind: u8, from: Ipv6Addr, to: Ipv6Addr, target: Ipv6Addr) -> Vec<u8> {
    frames::icmpv6(
        (MAC, MAC),
        from,
        to,
        [&[kind, 0, 0, 0, 0, 0, 0, 0][..], &target.octets()].concat(),
    )
}

#[test]
fn a_closed_gate_drops_the_traffic_of_the_vips_but_not_that_of_their_clients() {
    in_namespace(|| {
        let gate = load();
        (0..2).for_each(|position| gate.set_interface(position, Some(LOOPBACK)));
        let (sent, received) = (&gate.egress, &gate.ingress);
        let of_the_holder = [
            (sent, ipv4(VIP, OTHER)),
            (received, ipv4(OTHER, VIP)),
            (sent, frames::arp(MAC, 2, (MAC, VIP), (MAC, OTHER))),
            (sent, frames::arp(MAC, 1, (MAC, VIP), (MAC, OTHER))),
            (sent, frame_from(VIP_6.into())),
            (sent, discovery(ADVERTISEMENT, OTHER_6, OTHER_6, VIP_6)),
            (received, discovery(SOLICITATION, OTHER_6, VIP_6, VIP_6)),
        ];
        let of_a_client = [
            (sent, ipv4(OTHER, VIP)),
            (received, ipv4(VIP, OTHER)),
            (sent, frames::arp(MAC, 1, (MAC, OTHER), (MAC, VIP))),
            (received, frames::arp(MAC, 2, (MAC, VIP), (MAC, OTHER))),
            (sent, discovery(SOLICITATION, OTHER_6, VIP_6, VIP_6)),
            (sent, discovery(ADVERTISEMENT, OTHER_6, VIP_6, OTHER_6)),
            (received, discovery(ADVERTISEMENT, VIP_6, OTHER_6, VIP_6)),
        ];
        let drops = |(program, frame): &(&Program, Vec<u8>)| program.verdict(frame).unwrap() == DROP;
        let now = clock::now().boot;
        let long_ago = BootMs(now.0.saturating_sub(program::CLOSED_FOR.as_millis() as u64));
        for (lease_end, is_closed) in [
            (now, true),
            (now.plus(Duration::from_secs(60)), false),
            (long_ago, false),
            (BootMs(0), false),
        ] {
            gate.close_at(lease_end);
            assert_eq!(
                of_the_holder.each_ref().map(drops),
                [is_closed; 7],
                "{lease_end:?} at {now:?}"
            );
            assert_eq!(of_a_client.each_ref().map(drops), [false; 7]);
        }
    });
}

#[test]
fn a_gate_outlives_its_agent_and_is_taken_over_by_the_next() {
    in_namespace(|| {
        let (vip, other) = (IpAddr::from(VIP), IpAddr::from(OTHER));
        let (server, client) = (UdpSocket::bind((vip, 0)).unwrap(), UdpSocket::bind((other, 0)).unwrap());
        client.set_read_timeout(Some(Duration::from_millis(200))).unwrap();
        let is_heard = || {
            let _ = server.send_to(b"x", client.local_addr().unwrap());
            client.recv(&mut [0]).is_ok()
        };
        let first = load();
        first.cover_vip(0, Some(LOOPBACK)).unwrap();
        assert!(is_heard());
        first.close_at(clock::now().boot);
        drop(first);
        assert!(!is_heard() && silences(LOOPBACK, vip).unwrap());

        let second = load();
        second.cover_vip(0, Some(LOOPBACK)).unwrap();
        assert_eq!(egress_of(LOOPBACK).attached().unwrap(), [second.egress.id]);
        assert!(!is_heard(), "the new gate must start as closed as the old one");

        remove(LOOPBACK);
        assert!(is_heard() && !silences(LOOPBACK, vip).unwrap());
        second.cover_vip(0, Some(LOOPBACK)).unwrap();
        assert!(!is_heard(), "a gate that was removed is attached again");

        egress_of(LOOPBACK).attach(&second.ingress, None).unwrap();
        assert!(matches!(
            second.cover_vip(0, Some(LOOPBACK)),
            Err(Error::GateNotFirst { .. })
        ));
    });
}
