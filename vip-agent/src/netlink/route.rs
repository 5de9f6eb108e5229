//! Reads and compares the kernel's route messages. It does no I/O.
//!
//! A *copy* is a route that the agent adds to make the VIP the source address, modelled on one of the node's own routes
//! (see `source.rs`).

use std::net::{IpAddr, Ipv4Addr};

use rtnetlink::packet_route::route::{
    RouteAddress, RouteAttribute, RouteFlags, RouteMessage, RouteNextHop, RouteNextHopAttribute, RouteNextHopFlags,
    RouteProtocol, RouteType,
};

use super::Attachment;

/// The numbers of the kernel's main and local routing tables.
pub(super) const MAIN: u32 = 254;
pub(super) const LOCAL: u32 = 255;
pub(super) const LINK_LOCAL: Ipv4Addr = Ipv4Addr::new(169, 254, 0, 0);
pub(super) const LINK_LOCAL_PREFIX: u8 = 16;

/// The protocol that marks a route as ours, as `ip route` shows it (`proto 74`). Nobody has registered it.
pub const PROTOCOL: u8 = 74;

pub(super) fn table(route: &RouteMessage) -> u32 {
    let attribute = route.attributes.iter().find_map(|attribute| match attribute {
        RouteAttribute::Table(table) => Some(*table),
        _ => None,
    });
    attribute.unwrap_or(route.header.table.into())
}

/// Returns the route's preferred source address, which `ip route` shows as `src`.
pub(super) fn source(route: &RouteMessage) -> Option<IpAddr> {
    route.attributes.iter().find_map(|attribute| match attribute {
        RouteAttribute::PrefSource(address) => ip_of(address),
        _ => None,
    })
}

pub(super) fn gateways(attributes: &[RouteAttribute]) -> Vec<IpAddr> {
    let of = |attribute: &RouteAttribute| match attribute {
        RouteAttribute::Gateway(address) => Vec::from_iter(ip_of(address)),
        RouteAttribute::MultiPath(hops) => hops.iter().flat_map(|hop| gateways(&plain_form(hop))).collect(),
        _ => Vec::new(),
    };
    attributes.iter().flat_map(of).collect()
}

/// Returns the route's table, prefix length, destination and type of service. Of the routes with the same key, the
/// kernel uses the first.
pub(super) fn key(route: &RouteMessage) -> (u32, u8, Option<IpAddr>, u8) {
    let (prefix, destination, tos, _) = selector(route);
    (table(route), prefix, destination.and_then(ip_of), tos)
}

/// Replaces the attribute of this kind.
pub(super) fn set(route: &mut RouteMessage, attribute: RouteAttribute) {
    route
        .attributes
        .retain(|existing| std::mem::discriminant(existing) != std::mem::discriminant(&attribute));
    route.attributes.push(attribute);
}

/// Returns true if an agent has added the route.
pub(super) fn is_ours(route: &RouteMessage) -> bool {
    route.header.protocol == RouteProtocol::Other(PROTOCOL)
}

/// Returns true if the route leads straight to a network through the VIP's interface, or through another working
/// interface with an address in that network. Such an interface may carry the replication traffic, which must not be
/// drawn to the VIP's interface.
pub(super) fn is_direct(route: &RouteMessage, link: &Attachment) -> bool {
    let is_usable = |index: u32| {
        let is_connected = route.header.protocol == RouteProtocol::Kernel;
        let has_link = !route.header.flags.contains(RouteFlags::LinkDown);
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

/// Returns the route's prefix length, destination, type of service and metric.
pub(super) fn selector(route: &RouteMessage) -> (u8, Option<&RouteAddress>, u8, u32) {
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

/// Returns a copy of the route that is marked as Holdfast's own. The caller sets its table.
pub(super) fn own_copy(route: &RouteMessage) -> RouteMessage {
    let mut copy = RouteMessage::default();
    copy.header = route.header.clone();
    copy.header.protocol = RouteProtocol::Other(PROTOCOL);
    copy.header.flags &= RouteFlags::OnLink;
    let attributes = route
        .attributes
        .iter()
        .filter(|attribute| is_copied_attribute(attribute));
    copy.attributes = attributes.map(addable_form).collect();
    copy
}

/// Returns true for the attributes that a copy of a route takes over from the original.
pub(super) fn is_copied_attribute(attribute: &RouteAttribute) -> bool {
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

/// Returns the attribute in a form that can be added again. The kernel refuses a route with a next hop whose interface
/// is down, or whose flags say that it has no link. The realm of each hop is left out too.
fn addable_form(attribute: &RouteAttribute) -> RouteAttribute {
    let mut attribute = attribute.clone();
    if let RouteAttribute::MultiPath(hops) = &mut attribute {
        hops.retain(|hop| !hop.flags.contains(RouteNextHopFlags::Dead));
        for hop in hops {
            hop.flags &= RouteNextHopFlags::OnLink;
            hop.attributes
                .retain(|attribute| !matches!(attribute, RouteNextHopAttribute::Realm(_)));
        }
    }
    attribute
}

/// Returns the interface and the gateway of a next hop, as the attributes of a route with only that hop.
pub(super) fn plain_form(hop: &RouteNextHop) -> Vec<RouteAttribute> {
    let gateway = hop.attributes.iter().filter_map(|attribute| match attribute {
        RouteNextHopAttribute::Gateway(address) => Some(RouteAttribute::Gateway(address.clone())),
        RouteNextHopAttribute::Via(via) => Some(RouteAttribute::Via(via.clone())),
        _ => None,
    });
    gateway.chain([RouteAttribute::Oif(hop.interface_index)]).collect()
}

/// Turns a list of one next hop into the attributes of a plain route, because the kernel makes no difference between
/// the two.
fn flatten_single_hop(attribute: RouteAttribute) -> Vec<RouteAttribute> {
    match attribute {
        RouteAttribute::MultiPath(hops) if hops.len() == 1 => hops.iter().flat_map(plain_form).collect(),
        other => vec![other],
    }
}

/// Returns true if the route, or one of its live next hops, uses this interface.
pub(super) fn leaves_by(route: &RouteMessage, interface: u32) -> bool {
    route.attributes.iter().any(|attribute| match addable_form(attribute) {
        RouteAttribute::Oif(index) => index == interface,
        RouteAttribute::MultiPath(hops) => hops.iter().any(|hop| hop.interface_index == interface),
        _ => false,
    })
}

/// Returns true for a route to link-local addresses. Traffic to them uses a link-local source, and not the VIP.
pub(super) fn is_link_local(route: &RouteMessage) -> bool {
    route.attributes.iter().any(|attribute| match attribute {
        RouteAttribute::Destination(RouteAddress::Inet6(address)) => address.is_unicast_link_local(),
        RouteAttribute::Destination(RouteAddress::Inet(address)) => {
            address.is_link_local() && route.header.destination_prefix_length >= LINK_LOCAL_PREFIX
        }
        _ => false,
    })
}

/// Returns true for a route with an encapsulation. A copy would lack that, and would lead the traffic elsewhere.
pub(super) fn is_tunnelled(route: &RouteMessage) -> bool {
    let tunnelled = |attribute| matches!(attribute, &RouteAttribute::Encap(_) | &RouteAttribute::EncapType(_));
    route.attributes.iter().any(tunnelled)
}

/// Returns true if a route in the kernel matches a planned copy. The attributes that the kernel adds do not count.
pub(super) fn is_same(existing: &RouteMessage, copy: &RouteMessage) -> bool {
    let comparable = |route: &RouteMessage| {
        let counts = |attribute: &&RouteAttribute| {
            is_copied_attribute(attribute) || matches!(attribute, RouteAttribute::PrefSource(_))
        };
        let mut attributes: Vec<String> = route
            .attributes
            .iter()
            .filter(counts)
            .flat_map(|attribute| flatten_single_hop(addable_form(attribute)))
            .map(|attribute| format!("{attribute:?}"))
            .collect();
        attributes.sort();
        attributes
    };
    key(existing) == key(copy) && comparable(existing) == comparable(copy)
}
