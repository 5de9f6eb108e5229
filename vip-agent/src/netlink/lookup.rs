//! Asks the kernel what it would do with the VIP's traffic, as `ip route get` does. Unlike a list of the routes, the
//! answer takes rules and other tables into account.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use futures::TryStreamExt as _;
use rtnetlink::packet_route::route::{RouteAttribute, RouteFlags, RouteMessage, RouteType};

use super::address::host_prefix;
use super::route::{has_gateway, output_interface};
use super::{Netlink, with_deadline};
use crate::error::{Error, Result};

impl Netlink {
    /// Returns why the VIP cannot exchange traffic with its own network, or `None` if it can. The VIP must be on this
    /// node.
    pub(crate) async fn route_problem(&mut self) -> Result<Option<String>> {
        let vip = self.vip;
        let link = self.attachment().await?;
        if !link.manages_routes {
            return Ok(None);
        }
        let own = self.look_up(vip, None).await?;
        if !own.is_ok_and(|route| route.header.kind == RouteType::Local) {
            return Ok(Some(format!("`ip route get {vip}` does not show a local route")));
        }
        // A part of the network may be routed elsewhere on purpose, so one working sample is enough.
        let mut problem = None;
        for sample in samples(vip, self.prefix) {
            let command = format!("`ip route get {sample} from {vip}`");
            match self.look_up(sample, Some(vip)).await? {
                Err(error) if error.raw_os_error() == Some(libc::EINVAL) => {
                    problem = Some(format!("{command} ends in a blackhole route or rule"));
                }
                Err(error) => problem = Some(format!("{command} fails: {error}")),
                // The sample is an address of this node.
                Ok(route) if route.header.kind != RouteType::Unicast => {}
                // Another interface on the same network delivers the traffic too.
                Ok(route) if output_interface(&route) == Some(link.interface.index) || !has_gateway(&route) => {
                    return Ok(None);
                }
                Ok(_) => {
                    let name = &link.interface.name;
                    problem = Some(format!("{command} shows a gateway instead of interface {name}"));
                }
            }
        }
        Ok(problem)
    }

    /// Asks the kernel which route it would use. The inner error is its answer that it has no usable route.
    async fn look_up(&self, to: IpAddr, from: Option<IpAddr>) -> Result<std::io::Result<RouteMessage>> {
        self.look_up_with(to, from, RouteFlags::empty()).await
    }

    pub(super) async fn look_up_with(
        &self,
        to: IpAddr,
        from: Option<IpAddr>,
        flags: RouteFlags,
    ) -> Result<std::io::Result<RouteMessage>> {
        let mut request = RouteMessage::default();
        request.header.flags = flags;
        request.header.address_family = self.family();
        request.header.destination_prefix_length = host_prefix(to);
        request.attributes.push(RouteAttribute::Destination(to.into()));
        if let Some(from) = from {
            request.header.source_prefix_length = host_prefix(from);
            request.attributes.push(RouteAttribute::Source(from.into()));
        }
        let answers = async {
            self.handle
                .route()
                .lookup(request)?
                .execute()
                .try_collect::<Vec<_>>()
                .await
        };
        match with_deadline("looking up a route", answers).await {
            Ok(mut routes) => Ok(routes.pop().ok_or_else(|| std::io::ErrorKind::NotFound.into())),
            Err(error) if error.is_shortage() => Err(error),
            Err(Error::Netlink {
                source: rtnetlink::Error::NetlinkError(refusal),
                ..
            }) => Ok(Err(refusal.to_io())),
            Err(error) => Err(error),
        }
    }
}

/// The lowest and the highest address of the network that contains `address`.
pub(crate) fn bounds(address: IpAddr, prefix: u8) -> (IpAddr, IpAddr) {
    let hosts = host_mask(address, prefix);
    (
        map_bits(address, |bits| bits & !hosts),
        map_bits(address, |bits| bits | hosts),
    )
}

/// The first and the last host of the VIP's network, other than the VIP.
fn samples(vip: IpAddr, prefix: u8) -> Vec<IpAddr> {
    let (lowest, highest) = bounds(vip, prefix);
    // A network of one or two addresses has no network or broadcast address to skip.
    let mut hosts = if host_mask(vip, prefix) > 1 {
        vec![map_bits(lowest, |bits| bits + 1), map_bits(highest, |bits| bits - 1)]
    } else {
        vec![lowest, highest]
    };
    hosts.retain(|host| *host != vip);
    hosts
}

fn host_mask(address: IpAddr, prefix: u8) -> u128 {
    let host_bits = host_prefix(address).saturating_sub(prefix);
    u128::MAX.checked_shr(128 - u32::from(host_bits)).unwrap_or(0)
}

fn map_bits(address: IpAddr, change: impl FnOnce(u128) -> u128) -> IpAddr {
    match address {
        IpAddr::V4(address) => Ipv4Addr::from_bits(change(address.to_bits().into()) as u32).into(),
        IpAddr::V6(address) => Ipv6Addr::from_bits(change(address.to_bits())).into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn samples_are_other_hosts_of_the_network() {
        let of = |vip: &str, prefix| format!("{:?}", samples(vip.parse().unwrap(), prefix));
        assert_eq!(of("10.0.0.130", 24), "[10.0.0.1, 10.0.0.254]");
        assert_eq!(of("10.0.0.1", 30), "[10.0.0.2]");
        assert_eq!(of("10.0.0.1", 31), "[10.0.0.0]");
        assert_eq!(of("10.0.0.1", 32), "[]");
        assert_eq!(of("fd00::9", 112), "[fd00::1, fd00::fffe]");
    }
}
