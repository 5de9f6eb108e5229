//! Checks that a standby offers what the PBX needs on the active node: its ports must be free, and the users and groups
//! that own its data must have the same ids.

use std::collections::BTreeSet;
use std::net::IpAddr;

use holdfast_proto::control::{Account, Listener};

use crate::catalog::{Kind, Problem};

/// One node's own IP address, and the sockets that listen on that node.
#[derive(Clone, Copy)]
pub struct Ports<'a>(pub IpAddr, pub &'a [Listener]);

/// Reports each port of the PBX that another program has on the standby.
pub fn taken_ports(standby: Ports<'_>, active: Ports<'_>) -> Vec<Problem> {
    let Ports(standby_address, standby_listeners) = standby;
    let Ports(active_address, active_listeners) = active;
    // If the PBX binds to the active node's own address, it would bind to the standby's own address there.
    let address = |listener: &Listener| {
        listener.address.parse().ok().map(|bound: IpAddr| {
            if bound == active_address {
                standby_address
            } else {
                bound
            }
        })
    };
    // A wildcard address covers all addresses of its family, and the IPv6 wildcard covers IPv4 too.
    let covers =
        |any: IpAddr, other: IpAddr| any == other || (any.is_unspecified() && (any.is_ipv6() || other.is_ipv4()));
    let collide = |pbx: &Listener, other: &Listener| {
        !other.of_pbx
            && (pbx.udp, pbx.port) == (other.udp, other.port)
            && address(pbx)
                .zip(address(other))
                .is_some_and(|(one, two)| covers(one, two) || covers(two, one))
    };
    // A port that the PBX shares with another program on the active node can be shared on the standby too.
    let is_taken = |pbx: &Listener, listeners: &[Listener]| listeners.iter().any(|other| collide(pbx, other));
    let ports: BTreeSet<String> = active_listeners
        .iter()
        .filter(|listener| {
            listener.of_pbx && is_taken(listener, standby_listeners) && !is_taken(listener, active_listeners)
        })
        .map(|listener| format!("{} port {}", if listener.udp { "UDP" } else { "TCP" }, listener.port))
        .collect();
    let problem = |port: String| {
        Problem::new(
            Kind::PortInUse,
            format!("another program uses {port}, on which the PBX listens"),
        )
        .about(&port)
    };
    ports.into_iter().map(problem).collect()
}

/// Reports a user or group of the active node that is missing on the standby or has another id there. `here` is the id
/// that the account's name has on the standby, and `active` is the active node's name.
pub fn differing_account(Account { group, id, name }: &Account, here: Option<u32>, active: &str) -> Option<Problem> {
    let (kind, label) = if *group { ("group", "gid") } else { ("user", "uid") };
    let (difference, verb) = match here {
        Some(here) if here == *id => return None,
        Some(here) => (format!("has {label} {here} here"), "mod"),
        None => ("does not exist here".to_owned(), "add"),
    };
    let summary = format!("the {kind} {name} owns data with {label} {id} on {active}, but {difference}");
    let advice = format!(
        "Run `{kind}{verb} --{label} {id} {name}` on that standby, where that id must be free. If the PBX does not use this {kind}, give its files on the mount another owner."
    );
    Some(
        Problem::new(Kind::AccountDiffers, summary)
            .about(&format!("{kind} {name}"))
            .advise(advice),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_is_taken_only_if_the_pbx_could_not_bind_it() {
        let listener = |address: &str, of_pbx| Listener {
            udp: true,
            address: address.into(),
            port: 53,
            of_pbx,
        };
        let count = |standby: &[Listener], active: &[Listener]| {
            taken_ports(
                Ports([10, 0, 0, 2].into(), standby),
                Ports([10, 0, 0, 1].into(), active),
            )
            .len()
        };
        for (pbx, other, expected) in [
            ("0.0.0.0", "127.0.0.1", 1),
            ("10.0.0.9", "::", 1),
            ("10.0.0.1", "10.0.0.2", 1),
            ("10.0.0.9", "127.0.0.53", 0),
            ("0.0.0.0", "::1", 0),
        ] {
            assert_eq!(
                count(&[listener(other, false)], &[listener(pbx, true)]),
                expected,
                "{pbx} and {other}"
            );
        }
        let [pbx, other] = [true, false].map(|of_pbx| vec![listener("::", of_pbx)]);
        assert_eq!(count(&pbx, &pbx), 0, "the former active node has not looked again yet");
        assert_eq!(count(&other, &[&pbx[..], &other].concat()), 0);
        assert_eq!(
            count(
                &[Listener {
                    udp: false,
                    ..listener("::", false)
                }],
                &pbx
            ),
            0
        );
    }
}
