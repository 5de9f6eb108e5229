//! Reads the routes and interfaces that the reachability checks depend on (docs/networks.md, "Reachability"). This
//! *survey* is unrelated to the periodic survey of the PBX's software.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use holdfast_config::same_network;
use rtnetlink::packet_route::link::{InfoKind, LinkAttribute, LinkInfo, LinkMessage};
use rtnetlink::packet_route::route::{RouteAttribute, RouteMessage, RouteProtocol, RouteType};
use vip_agent_core::reach::{Gateway, Route, Routes};

use super::address::{address_of, host_prefix};
use super::interface::{attachment_of, controller_of, interface_of};
use super::lookup::bounds;
use super::route::{MAIN, ip_of, is_link_local, is_ours, leaves_by, metric, output_interface, selector, table};
use super::{Attachment, Interface, Netlink};
use crate::error::Result;

#[derive(Default)]
pub(crate) struct Survey {
    pub routes: Routes,
    /// The interface of each gateway, and this node's static address in its network.
    pub gateways: BTreeMap<Gateway, (Attachment, Option<IpAddr>)>,
    pub vip_interfaces: Vec<u32>,
    /// The other bridges and veth interfaces, behind which there may be containers.
    pub container_interfaces: Vec<Interface>,
}

/// Reads the main routing table and the interfaces. `vips` has one connection for each VIP, and at least one.
pub(crate) async fn survey(vips: &[Netlink]) -> Result<Survey> {
    let links = vips[0].links().await?;
    let addresses = vips[0].addresses().await?;
    let mut survey = Survey::default();
    for vip in vips {
        survey.routes.vips.push((vip.vip, vip.prefix));
        match vip.configured_attachment(&links).await {
            Ok(attachment) => survey.vip_interfaces.push(attachment.interface.index),
            Err(error) if error.is_missing_interface() => {}
            Err(error) => return Err(error),
        }
    }
    // List the routes once for each address family, and keep the best route to each destination.
    let mut families = BTreeSet::new();
    let mut destinations = BTreeSet::new();
    for vip in vips.iter().filter(|vip| families.insert(vip.vip.is_ipv4())) {
        let mut messages = vip.routes(&survey.vip_interfaces).await?.routes;
        messages.retain(|route| table(route) == MAIN && !is_ours(route) && !is_link_local(route));
        messages.sort_by_key(|route| (route.header.destination_prefix_length, metric(route)));
        let routes = messages
            .iter()
            .map(|route| route_of(route, vip.vip, &survey.vip_interfaces));
        survey
            .routes
            .table
            .extend(routes.filter(|route| destinations.insert((route.network, route.prefix))));
    }
    for gateway in BTreeSet::from_iter(survey.routes.table.iter().flat_map(|route| &route.gateways)) {
        let mut on_interface = addresses
            .iter()
            .filter(|message| message.header.index == gateway.interface);
        let source = on_interface.find_map(|message| {
            address_of(message).filter(|own| same_network(gateway.address, message.header.prefix_len, *own))
        });
        if let Some(attachment) = attachment_of(&links, gateway.interface) {
            survey.gateways.insert(*gateway, (attachment, source));
        }
    }
    let others = links
        .iter()
        .filter(|link| !survey.vip_interfaces.contains(&link.header.index));
    survey.container_interfaces = others
        .filter(|link| leads_to_containers(link))
        .map(interface_of)
        .collect();
    Ok(survey)
}

/// Converts a route to the form that the core uses. `vip` only supplies the address family.
fn route_of(route: &RouteMessage, vip: IpAddr, vip_interfaces: &[u32]) -> Route {
    let gateway = |attributes: &[RouteAttribute], interface| {
        attributes.iter().find_map(|attribute| match attribute {
            RouteAttribute::Gateway(address) => ip_of(address).map(|address| Gateway { address, interface }),
            _ => None,
        })
    };
    let mut gateways = Vec::from_iter(output_interface(route).and_then(|index| gateway(&route.attributes, index)));
    for attribute in &route.attributes {
        if let RouteAttribute::MultiPath(hops) = attribute {
            gateways.extend(
                hops.iter()
                    .filter_map(|hop| gateway(&super::route::plain_form(hop), hop.interface_index)),
            );
        }
    }
    gateways.sort_unstable();
    let (prefix, destination, ..) = selector(route);
    let is_own_address = route.header.protocol == RouteProtocol::Kernel && prefix == host_prefix(vip);
    Route {
        network: destination.and_then(ip_of).unwrap_or(bounds(vip, 0).0),
        prefix,
        gateways,
        delivers: route.header.kind == RouteType::Unicast,
        is_for_phones: prefix == 0 || (!is_own_address && vip_interfaces.iter().any(|index| leaves_by(route, *index))),
    }
}

fn leads_to_containers(link: &LinkMessage) -> bool {
    let is_virtual = |info: &LinkInfo| matches!(info, LinkInfo::Kind(InfoKind::Bridge | InfoKind::Veth));
    let has_kind =
        |attribute: &LinkAttribute| matches!(attribute, LinkAttribute::LinkInfo(infos) if infos.iter().any(is_virtual));
    controller_of(link).is_none() && link.attributes.iter().any(has_kind)
}
