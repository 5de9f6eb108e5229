//! Lists the routes in bounded memory. A blocklist can have 100,000 of them, so only those that matter are parsed.
//!
//! A listing always has this agent's own routes, and those that cover the VIP, such as the default route. It also has
//! the best route to the destination of each route that it keeps. Of the rest, it has the first ones up to a limit. It
//! never has the local table, or the entries that the kernel has cached.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;

use holdfast_config::same_network;
use rtnetlink::packet_core::Parseable as _;
use rtnetlink::packet_route::route::RouteMessage;

use super::route::{LOCAL, MAIN, PROTOCOL};
use super::{Netlink, bytes_at, dump};
use crate::error::{Error, Result};

/// The limit for the routes that may leave by a VIP's interface. `source.rs` makes copies of these.
pub(super) const COPIED_MAX: usize = 4096;
/// The limit for all other routes.
const OTHERS_MAX: usize = 1024;
/// The size of `struct rtmsg`.
const HEADER_BYTES: usize = 12;

#[derive(Default)]
pub(super) struct Listing {
    pub routes: Vec<RouteMessage>,
    /// The tables in which a route that may leave by a VIP's interface was beyond the limit.
    pub truncated: BTreeSet<u32>,
    /// How many routes have counted against `COPIED_MAX` and `OTHERS_MAX`, first for all other tables and then for the
    /// main table. That has limits of its own, because the kernel may list it last.
    counts: [(usize, usize); 2],
}

/// The fields of a route that can be read without allocating.
#[derive(Clone, Copy, Default)]
struct Summary {
    table: u32,
    destination: Option<IpAddr>,
    prefix: u8,
    is_ours: bool,
    is_unicast: bool,
    /// True if an operator or the network configuration has added the route, and not the kernel, DHCP or a routing
    /// daemon.
    is_static: bool,
    has_gateway: bool,
    /// The output interface. A route with several next hops has none.
    interface: Option<u32>,
}

impl Summary {
    /// Returns `None` for the local table, and for the redirects and path MTUs that the kernel has learned.
    fn of(message: &[u8]) -> Option<Self> {
        // The fields of `struct rtmsg` that are skipped are the family, the source's prefix length, the type of service
        // and the scope.
        let [_, prefix, _, _, table, protocol, _, kind, flags @ ..] = bytes_at::<HEADER_BYTES>(message, 0)?;
        let mut route = Self {
            table: table.into(),
            prefix,
            is_ours: protocol == PROTOCOL,
            is_unicast: kind == libc::RTN_UNICAST,
            is_static: [libc::RTPROT_BOOT, libc::RTPROT_STATIC].contains(&protocol),
            ..Self::default()
        };
        // Each attribute has two bytes for its length, two for its type, and then its value.
        let mut rest = &message[HEADER_BYTES..];
        while let [a, b, c, d, ..] = *rest {
            let length = usize::from(u16::from_ne_bytes([a, b]));
            match (u16::from_ne_bytes([c, d]), rest.get(4..length)?) {
                (libc::RTA_TABLE, &[a, b, c, d]) => route.table = u32::from_ne_bytes([a, b, c, d]),
                (libc::RTA_OIF, &[a, b, c, d]) => route.interface = Some(u32::from_ne_bytes([a, b, c, d])),
                (libc::RTA_DST, &[a, b, c, d]) => route.destination = Some([a, b, c, d].into()),
                (libc::RTA_DST, value) => route.destination = bytes_at::<16>(value, 0).map(IpAddr::from),
                (libc::RTA_GATEWAY, _) => route.has_gateway = true,
                _ => {}
            }
            rest = rest.get(length.next_multiple_of(4)..).unwrap_or_default();
        }
        (route.table != LOCAL && u32::from_ne_bytes(flags) & libc::RTM_F_CLONED == 0).then_some(route)
    }
}

/// A route to one network through a gateway.
pub(crate) struct GatewayRoute {
    pub destination: IpAddr,
    pub prefix: u8,
    pub interface: u32,
}

/// Lists the static IPv4 routes of the main table that have a gateway, without the default route. This blocks.
pub(crate) fn static_gateway_routes() -> io::Result<Vec<GatewayRoute>> {
    let mut request = [0; HEADER_BYTES];
    request[0] = libc::AF_INET as u8;
    let mut routes = Vec::new();
    dump(libc::NETLINK_ROUTE, libc::RTM_GETROUTE, &request, |message| {
        if let Some(route) = Summary::of(message)
            && (route.table == MAIN && route.is_static && route.has_gateway)
            && let Some((destination, interface)) = route.destination.zip(route.interface)
        {
            routes.push(GatewayRoute {
                destination,
                prefix: route.prefix,
                interface,
            });
        }
    })?;
    Ok(routes)
}

impl Listing {
    /// Lists the routes of one address family. This blocks.
    fn read(family: u8, vip: IpAddr, interfaces: &[u32]) -> io::Result<Self> {
        let mut listing = Self::default();
        let mut request = [0; HEADER_BYTES];
        let mut failure = None;
        request[0] = family;
        // The kernel lists the routes to one destination together, and the best one first. `omitted` holds the best
        // route that was left out, in case a later route to that destination is kept.
        let mut last_key = None;
        let mut omitted = Vec::new();
        dump(libc::NETLINK_ROUTE, libc::RTM_GETROUTE, &request, |message| {
            let Some(route) = Summary::of(message) else { return };
            let key = (route.table, route.destination, route.prefix);
            if last_key.replace(key) != Some(key) {
                omitted.clear();
            }
            if listing.admits(route, vip, interfaces) {
                for message in [&omitted[..], message].into_iter().filter(|bytes| !bytes.is_empty()) {
                    match RouteMessage::parse(message) {
                        Ok(route) => listing.routes.push(route),
                        Err(error) => failure = Some(error),
                    }
                }
                omitted.clear();
            } else if omitted.is_empty() {
                omitted.extend_from_slice(message);
            }
        })?;
        if let Some(error) = failure {
            tracing::debug!(%error, "ignoring a route of an unknown form");
        }
        Ok(listing)
    }

    /// Returns true if the route belongs in the listing, and counts it against its limit.
    fn admits(&mut self, route: Summary, vip: IpAddr, interfaces: &[u32]) -> bool {
        let (on_interfaces, others) = &mut self.counts[usize::from(route.table == MAIN)];
        if route.is_ours
            || route
                .destination
                .is_none_or(|destination| same_network(vip, route.prefix, destination))
        {
            true
        } else if route.is_unicast && route.interface.is_none_or(|index| interfaces.contains(&index)) {
            *on_interfaces += 1;
            if *on_interfaces > COPIED_MAX {
                self.truncated.insert(route.table);
            }
            *on_interfaces <= COPIED_MAX
        } else {
            *others += 1;
            *others <= OTHERS_MAX
        }
    }
}

impl Netlink {
    /// Lists the routes of the VIP's address family. Those that may leave by one of `interfaces` have the higher limit.
    pub(super) async fn routes(&self, interfaces: &[u32]) -> Result<Listing> {
        let family = self.family().into();
        let vip = self.vip;
        let interfaces = interfaces.to_vec();
        let listed = tokio::task::spawn_blocking(move || Listing::read(family, vip, &interfaces)).await;
        listed
            .unwrap_or_else(|error| Err(error.into()))
            .map_err(Error::RouteListing)
    }
}
