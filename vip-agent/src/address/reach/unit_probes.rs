//! Finds the units' health probes that test a port of this machine, and derives probes of the same port at a VIP. The
//! standbys send those to find a firewall that blocks the PBX.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use holdfast_config::{Health, SipTarget, Unit, UnitControl};
use hyper::Uri;
use vip_agent_core::reach::UnitProbe;

/// Returns the probes that can be sent to a VIP. The critical ones come first, because only the first of two equal
/// probes is used.
pub(super) fn aimed_at_vips(units: &[Unit], vips: &[IpAddr], static_address: IpAddr) -> Vec<UnitProbe> {
    let mut all = Vec::new();
    for unit in units {
        for probe in &unit.probes {
            let is_optional = match (&unit.control, &probe.service) {
                (UnitControl::Compose(compose), Some(service)) => !compose.is_critical(service),
                _ => false,
            };
            all.extend(aim(&probe.health, vips, static_address, unit.critical && !is_optional));
        }
    }
    all.sort_by_key(|probe| !probe.is_critical);
    all
}

/// Returns the probe with a VIP as its host, or `None` if it is a command or tests another machine.
fn aim(probe: &Health, vips: &[IpAddr], static_address: IpAddr, is_critical: bool) -> Option<UnitProbe> {
    let address = |host: &str| match host {
        "localhost" => Some(Ipv4Addr::LOCALHOST.into()),
        _ => host.trim_matches(['[', ']']).parse::<IpAddr>().ok(),
    };
    let (host, port) = match probe {
        Health::Command(_) => return None,
        Health::Tcp(address) => (address.ip(), address.port()),
        Health::Sip(target) => (address(&target.host)?, target.port),
        Health::Http(url) => {
            let uri: Uri = url.parse().ok()?;
            (address(uri.host()?)?, uri.port_u16().unwrap_or(80))
        }
    };
    let vip = if host.is_loopback() || host.is_unspecified() || host == static_address {
        // Prefer the first VIP of the same address family.
        *vips.iter().min_by_key(|vip| vip.is_ipv4() != host.is_ipv4())?
    } else {
        *vips.iter().find(|vip| **vip == host)?
    };
    let (name, as_configured, to_vip) = if let Health::Sip(target) = probe {
        let target = SipTarget {
            host: vip.to_string(),
            ..target.clone()
        };
        (format!("SIP at {target}"), probe.clone(), Health::Sip(target))
    } else {
        // A connection is enough to test the path, and a URL may hold a secret that must not cross the network.
        let target = SocketAddr::new(vip, port);
        (
            format!("TCP port {target}"),
            Health::Tcp((host, port).into()),
            Health::Tcp(target),
        )
    };
    Some(UnitProbe {
        name,
        vip,
        as_configured,
        to_vip,
        is_critical,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_probes_of_this_machine_are_aimed_at_a_vip() {
        let vips = ["10.0.0.9", "fd00::9", "10.5.0.9"].map(|vip| vip.parse().unwrap());
        for (url, expected) in [
            ("http://user:secret@localhost/secret", Some("10.0.0.9:80")),
            ("http://[::1]:81", Some("[fd00::9]:81")),
            ("http://10.0.0.1:82", Some("10.0.0.9:82")),
            ("http://10.5.0.9:83", Some("10.5.0.9:83")),
            ("http://172.17.0.2", None),
            ("http://database", None),
        ] {
            let aimed = aim(&Health::Http(url.into()), &vips, [10, 0, 0, 1].into(), true);
            assert_eq!(
                aimed.map(|it| it.to_vip),
                expected.map(|it| Health::Tcp(it.parse().unwrap()))
            );
        }
    }
}
