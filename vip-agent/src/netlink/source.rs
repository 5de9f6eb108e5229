//! The source address of what this node sends by itself while it holds the virtual address.
//!
//! An address that expires takes every route of the main table with it whose source it is. So each route that leaves
//! by the address's interface gets a copy in front of it, with the address as source; the route itself stays as it
//! is. Whatever becomes of us, the kernel lets the copies go with the address, and the node's own routes hold again.
//! (Of IPv6 routes it only takes the source away, which comes to the same.)
//!
//! If the node has no route of its own to the VIP's network, as on an interface without an address, one is added in the
//! same way.
//!
//! Several VIPs of one family may share an interface. A route then gets the first VIP whose network contains its gateway
//! or its destination, and otherwise the first VIP.

use std::net::{IpAddr, Ipv4Addr};

use futures::StreamExt as _;
use rtnetlink::packet_core::{NLM_F_ACK, NLM_F_CREATE, NLM_F_REQUEST, NetlinkMessage, NetlinkPayload};
use rtnetlink::packet_route::route::{
    RouteAddress, RouteAttribute, RouteFlags, RouteHeader, RouteMessage, RouteNextHopFlags, RouteProtocol, RouteRealm,
    RouteScope, RouteType,
};
use rtnetlink::packet_route::{AddressFamily, RouteNetlinkMessage};

use super::address::host_prefix;
use super::interface::same_network;
use super::lookup::bounds;
use super::{Netlink, Place, ask, list};
use crate::error::Result;

const MAIN: u8 = 254;

/// The protocol that marks a route as ours, as `ip route` shows it (`proto 74`). Nobody has registered it.
pub const PROTOCOL: u8 = 74;

/// The realm that marks the IPv4 routes of the VIP at this position, so that a firewall rule can match them.
pub(crate) fn realm(position: usize) -> u16 {
    7400 + position as u16
}

/// One of this node's VIPs.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Sibling {
    pub address: IpAddr,
    pub prefix: u8,
    pub interface: Option<u32>,
}

impl Netlink {
    /// Makes the copies that the node's routes ask for now. The address must be here: the kernel takes no other source.
    pub async fn set_source(&mut self) -> Result<()> {
        let link = self.place().await?;
        let mut main = self.main_routes().await?;
        // This is done only once, because a kernel without realms never shows one.
        if let Some(realm) = self.realm().filter(|_| !self.has_checked_realms) {
            for route in Vec::from_iter(main.extract_if(.., |it| self.owns(it) && !it.attributes.contains(&realm))) {
                self.remove(&route).await?;
            }
            self.has_checked_realms = true;
        }
        // The kernel lists the routes to one destination in the order in which it takes them.
        let mut right = Vec::new();
        let mut missing = Vec::new();
        let network = self.network_route(&main, &link);
        for (at, route) in main.iter().enumerate() {
            if is_ours(route) || !is_first(&main[..at], route) || !leaves_by(route, link.interface.index) {
                continue;
            }
            let is_overridden = network.as_ref().is_some_and(|network| place(network) == place(route));
            let Some(copy) = self
                .copy(route)
                .filter(|_| !is_overridden && self.is_source_of(route, &link))
            else {
                continue;
            };
            match main[..at]
                .iter()
                .position(|there| is_ours(there) && is_same(there, &copy))
            {
                Some(there) => right.push(there),
                None => missing.push(copy),
            }
        }
        if let Some(route) = network {
            let is_it = |there: &RouteMessage| is_ours(there) && is_same(there, &route);
            // It must come before every route that it competes with.
            let first = main.iter().position(|there| place(there) == place(&route));
            match first.filter(|first| is_it(&main[*first])) {
                Some(there) => right.push(there),
                None => missing.push(route),
            }
        }
        for (at, route) in main.iter().enumerate() {
            if self.owns(route) && !right.contains(&at) {
                self.remove(route).await?;
            }
        }
        // The kernel refuses a gateway to which it has no route yet.
        missing.sort_by_key(has_gateway);
        for copy in missing {
            self.put_in_front(copy).await?;
        }
        Ok(())
    }

    /// Also what a crash has left behind.
    pub async fn clear_source(&mut self) -> Result<()> {
        for route in self.main_routes().await?.iter().filter(|route| self.owns(route)) {
            // It goes by itself together with the address, perhaps at this moment.
            let _ = self.remove(route).await;
        }
        let left = self.main_routes().await?;
        match left.iter().find(|route| self.owns(route)) {
            None => Ok(()),
            Some(route) => self.remove(route).await,
        }
    }

    fn realm(&self) -> Option<RouteAttribute> {
        let position = self.siblings.iter().position(|vip| vip.address == self.vip);
        let destination = realm(position.unwrap_or(0));
        self.vip
            .is_ipv4()
            .then_some(RouteAttribute::Realm(RouteRealm { source: 0, destination }))
    }

    /// Whether this agent added the route, and not for another VIP.
    fn owns(&self, route: &RouteMessage) -> bool {
        let is_source = |vip: &Sibling| {
            route
                .attributes
                .contains(&RouteAttribute::PrefSource(vip.address.into()))
        };
        is_ours(route)
            && !self
                .siblings
                .iter()
                .any(|vip| vip.address != self.vip && is_source(vip))
    }

    fn is_source_of(&self, route: &RouteMessage, link: &Place) -> bool {
        let gateway = route.attributes.iter().find_map(|attribute| match attribute {
            RouteAttribute::Gateway(address) => Some(address),
            _ => None,
        });
        self.is_source_towards(gateway.or(place(route).1).and_then(ip_of), link)
    }

    fn is_source_towards(&self, next_hop: Option<IpAddr>, link: &Place) -> bool {
        let competes =
            |vip: &&Sibling| vip.interface == Some(link.interface.index) && vip.address.is_ipv4() == self.vip.is_ipv4();
        let is_near = |vip: &&Sibling| next_hop.is_some_and(|hop| same_network(hop, vip.address, vip.prefix));
        let mut competing = self.siblings.iter().filter(competes);
        let source = competing.clone().find(is_near).or_else(|| competing.next());
        source.is_none_or(|source| source.address == self.vip)
    }

    /// The route to the VIP's network that has to be added, unless the node's own routes lead there directly.
    fn network_route(&self, main: &[RouteMessage], link: &Place) -> Option<RouteMessage> {
        if !link.manages_routes || self.prefix == host_prefix(self.vip) || !self.is_source_towards(Some(self.vip), link)
        {
            return None;
        }
        let covers = |route: &&RouteMessage| {
            let (length, destination, ..) = place(route);
            let matches = |address| same_network(address, self.vip, length);
            !is_ours(route) && length <= self.prefix && destination.and_then(ip_of).is_none_or(matches)
        };
        let best = main
            .iter()
            .filter(covers)
            .min_by_key(|route| std::cmp::Reverse(route.header.destination_prefix_length));
        if best.is_some_and(|route| is_direct(route, link)) {
            return None;
        }
        let mut route = RouteMessage::default();
        route.header = RouteHeader {
            address_family: self.family(),
            destination_prefix_length: self.prefix,
            table: MAIN,
            protocol: RouteProtocol::Other(PROTOCOL),
            scope: RouteScope::Link,
            kind: RouteType::Unicast,
            ..RouteHeader::default()
        };
        route.attributes = vec![
            RouteAttribute::Destination(bounds(self.vip, self.prefix).0.into()),
            RouteAttribute::Oif(link.interface.index),
            RouteAttribute::PrefSource(self.vip.into()),
        ];
        if self.vip.is_ipv6() {
            // IPv6 reads a metric of 0 as its default of 1024.
            route.attributes.push(RouteAttribute::Priority(1));
        }
        Some(route)
    }

    pub(super) async fn main_routes(&self) -> Result<Vec<RouteMessage>> {
        let mut question = RouteMessage::default();
        question.header.address_family = self.family();
        let mut routes = list("listing the routes", self.handle.route().get(question).execute()).await?;
        routes.retain(|route| route.header.table == MAIN);
        Ok(routes)
    }

    async fn remove(&self, route: &RouteMessage) -> Result<()> {
        ask(
            "removing a route of the VIP",
            self.handle.route().del(route.clone()).execute(),
        )
        .await
    }

    /// Neither exclusive nor as a replacement nor appended, which to the kernel means: before those that are there.
    async fn put_in_front(&self, mut copy: RouteMessage) -> Result<()> {
        for attribute in &mut copy.attributes {
            if let RouteAttribute::MultiPath(hops) = attribute {
                hops.iter_mut().for_each(|hop| hop.attributes.extend(self.realm()));
            }
        }
        copy.attributes.extend(self.realm());
        let mut handle = self.handle.clone();
        let request = async move {
            let mut request = NetlinkMessage::from(RouteNetlinkMessage::NewRoute(copy));
            request.header.flags = NLM_F_REQUEST | NLM_F_ACK | NLM_F_CREATE;
            let mut answers = handle.request(request)?;
            while let Some(answer) = answers.next().await {
                if let NetlinkPayload::Error(error) = answer.payload {
                    return Err(rtnetlink::Error::NetlinkError(error));
                }
            }
            Ok(())
        };
        ask("adding a route for the VIP", request).await
    }

    /// The same route with the address as source; none where the address has nothing to do with the traffic.
    fn copy(&self, route: &RouteMessage) -> Option<RouteMessage> {
        if route.header.kind != RouteType::Unicast || is_link_local(route) || is_tunnelled(route) {
            return None;
        }
        let mut copy = RouteMessage::default();
        copy.header = RouteHeader {
            address_family: self.family(),
            destination_prefix_length: route.header.destination_prefix_length,
            tos: route.header.tos,
            table: MAIN,
            protocol: RouteProtocol::Other(PROTOCOL),
            scope: route.header.scope,
            kind: RouteType::Unicast,
            flags: route.header.flags & RouteFlags::Onlink,
            ..RouteHeader::default()
        };
        copy.attributes = route
            .attributes
            .iter()
            .filter(|attribute| is_kept(attribute))
            .map(usable)
            .collect();
        // Two IPv6 routes of one metric would share the traffic.
        if !self.vip.is_ipv4() {
            let metric = metric(route).checked_sub(1).filter(|metric| *metric > 0)?;
            copy.attributes
                .retain(|attribute| !matches!(attribute, RouteAttribute::Priority(_)));
            copy.attributes.push(RouteAttribute::Priority(metric));
        }
        copy.attributes.push(RouteAttribute::PrefSource(self.vip.into()));
        Some(copy)
    }

    pub(super) fn family(&self) -> AddressFamily {
        if self.vip.is_ipv4() {
            AddressFamily::Inet
        } else {
            AddressFamily::Inet6
        }
    }
}

pub(super) fn is_ours(route: &RouteMessage) -> bool {
    route.header.protocol == RouteProtocol::Other(PROTOCOL)
}

/// Whether the route leads straight to a network through the VIP's interface, or through another working interface with
/// an address in it. The latter may carry replication, which must not be drawn to the VIP's interface.
fn is_direct(route: &RouteMessage, link: &Place) -> bool {
    let is_usable = |index: u32| {
        let is_connected = route.header.protocol == RouteProtocol::Kernel;
        let has_link = !route.header.flags.contains(RouteFlags::Linkdown);
        index == link.interface.index || (is_connected && has_link && !link.ports.contains(&index))
    };
    route.header.kind == RouteType::Unicast && !has_gateway(route) && output_interface(route).is_some_and(is_usable)
}

pub(super) fn has_gateway(route: &RouteMessage) -> bool {
    let is_gateway = |attribute| matches!(attribute, &RouteAttribute::Gateway(_) | &RouteAttribute::Via(_));
    route.attributes.iter().any(is_gateway)
}

pub(super) fn output_interface(route: &RouteMessage) -> Option<u32> {
    route.attributes.iter().find_map(|attribute| match attribute {
        RouteAttribute::Oif(index) => Some(*index),
        _ => None,
    })
}

pub(super) fn ip_of(address: &RouteAddress) -> Option<IpAddr> {
    match address {
        RouteAddress::Inet(address) => Some((*address).into()),
        RouteAddress::Inet6(address) => Some((*address).into()),
        _ => None,
    }
}

/// No route of the node's own comes before it with the same destination and metric.
fn is_first(before: &[RouteMessage], route: &RouteMessage) -> bool {
    !before
        .iter()
        .any(|other| !is_ours(other) && place(other) == place(route))
}

pub(super) fn place(route: &RouteMessage) -> (u8, Option<&RouteAddress>, u8, u32) {
    let destination = route.attributes.iter().find_map(|attribute| match attribute {
        RouteAttribute::Destination(address) => Some(address),
        _ => None,
    });
    (
        route.header.destination_prefix_length,
        destination,
        route.header.tos,
        metric(route),
    )
}

pub(super) fn metric(route: &RouteMessage) -> u32 {
    let attribute = route.attributes.iter().find_map(|attribute| match attribute {
        RouteAttribute::Priority(metric) => Some(*metric),
        _ => None,
    });
    attribute.unwrap_or(0)
}

fn is_kept(attribute: &RouteAttribute) -> bool {
    matches!(
        attribute,
        RouteAttribute::Destination(_)
            | RouteAttribute::Priority(_)
            | RouteAttribute::Gateway(_)
            | RouteAttribute::Via(_)
            | RouteAttribute::Oif(_)
            | RouteAttribute::MultiPath(_)
            | RouteAttribute::Metrics(_)
    )
}

/// The kernel takes no route with a hop whose interface is down, nor one that says of a hop that it has no link.
fn usable(attribute: &RouteAttribute) -> RouteAttribute {
    let mut attribute = attribute.clone();
    if let RouteAttribute::MultiPath(hops) = &mut attribute {
        hops.retain(|hop| !hop.flags.contains(RouteNextHopFlags::Dead));
        for hop in hops {
            hop.flags &= RouteNextHopFlags::Onlink;
            hop.attributes.retain(|it| !matches!(it, RouteAttribute::Realm(_)));
        }
    }
    attribute
}

/// A list of one hop is none to the kernel.
fn single(attribute: RouteAttribute) -> Vec<RouteAttribute> {
    match attribute {
        RouteAttribute::MultiPath(hops) if hops.len() == 1 => hops
            .into_iter()
            .flat_map(|hop| std::iter::once(RouteAttribute::Oif(hop.interface_index)).chain(hop.attributes))
            .collect(),
        other => vec![other],
    }
}

pub(super) fn leaves_by(route: &RouteMessage, interface: u32) -> bool {
    route.attributes.iter().any(|attribute| match usable(attribute) {
        RouteAttribute::Oif(index) => index == interface,
        RouteAttribute::MultiPath(hops) => hops.iter().any(|hop| hop.interface_index == interface),
        _ => false,
    })
}

/// Link-local destinations are spoken to from link-local sources.
pub(super) fn is_link_local(route: &RouteMessage) -> bool {
    route.attributes.iter().any(|attribute| match attribute {
        RouteAttribute::Destination(RouteAddress::Inet6(address)) => address.is_unicast_link_local(),
        RouteAttribute::Destination(RouteAddress::Inet(address)) => *address == Ipv4Addr::new(169, 254, 0, 0),
        _ => false,
    })
}

/// Without its encapsulation a copy would lead its traffic elsewhere.
fn is_tunnelled(route: &RouteMessage) -> bool {
    let tunnelled = |attribute| matches!(attribute, &RouteAttribute::Encap(_) | &RouteAttribute::EncapType(_));
    route.attributes.iter().any(tunnelled)
}

/// The kernel adds attributes of its own.
fn is_same(there: &RouteMessage, copy: &RouteMessage) -> bool {
    let comparable = |route: &RouteMessage| {
        let counts =
            |attribute: &&RouteAttribute| is_kept(attribute) || matches!(attribute, RouteAttribute::PrefSource(_));
        let mut attributes: Vec<String> = route
            .attributes
            .iter()
            .filter(counts)
            .flat_map(|attribute| single(usable(attribute)))
            .map(|attribute| format!("{attribute:?}"))
            .collect();
        attributes.sort();
        attributes
    };
    place(there) == place(copy) && comparable(there) == comparable(copy)
}
