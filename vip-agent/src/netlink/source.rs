//! Makes the VIP the source address of what this node sends, without changing the node's own routes. To do so, the
//! agent adds *copies* of those routes, which take precedence. `docs/internals/adr/0006-lease-and-address.md` has the
//! reasons.
//!
//! For example, a node has the VIP 10.0.0.9 and this route in its main table:
//!
//! ```text
//! default via 10.0.0.1 dev eth0
//! ```
//!
//! The agent adds these two *halves* as its copy. The protocol number marks them as the agent's (`is_ours`).
//!
//! ```text
//! 0.0.0.0/1   via 10.0.0.1 dev eth0 proto 74 src 10.0.0.9 metric 2000000000
//! 128.0.0.0/1 via 10.0.0.1 dev eth0 proto 74 src 10.0.0.9 metric 2000000000
//! ```
//!
//! A route's *key* is its table, destination, prefix length and type of service. Of the routes with one key, the kernel
//! lists the best one first, and uses it. Each VIP has a `Netlink` of its own, whose `siblings` are all VIPs of the
//! node.
//!
//! # Rules
//!
//! Comments in this file refer to these rules by number:
//!
//! 1. The best route to each destination gets a copy if it leaves by the VIP's interface. So does the VIP's network if
//!    the node has no route to it. The exceptions are the routes of tunnels, and a route outside the main table whose
//!    source is in no VIP's network (`Netlink::copy`).
//! 2. A copy consists of the two halves of the prefix. They are more specific than the route, and a command such as `ip
//!    route del default` still hits the original. A route that cannot be halved, such as one to a single host, gets a
//!    whole copy in front of it. An IPv6 route of that kind gets none if it already has the best metric.
//! 3. A copy must lose its effect together with the VIP, even if no agent runs. It therefore names the VIP as its
//!    source (`src`), and the kernel does the rest. For IPv4, that works only in the main table. The next section
//!    describes the copies in other IPv4 tables.
//! 4. Several VIPs of one family may share an interface. A route then gets the first VIP whose network contains its
//!    gateway or its destination, and otherwise the first VIP.
//! 5. Link-local destinations keep the node's own source, because a cloud's metadata service answers only that. A route
//!    to them gets no copy, and a wider route gets a further copy for them alone, which names no source.
//!
//! # IPv4 tables other than the main one
//!
//! A copy there names no source, so the kernel chooses one among the addresses of the interface. The agent steers that
//! choice with two more settings:
//!
//! * The copy has a *scope* that is unique to the VIP (`Netlink::scope`).
//! * For each next hop, the VIP is added once more with that scope, and with the next hop as its *peer*
//!   (`Netlink::peers`).
//!
//! If the route of the example is in table 100, the halves and the further address are:
//!
//! ```text
//! 0.0.0.0/1   via 10.0.0.1 dev eth0 table 100 proto 74 scope site metric 2000000000
//! 128.0.0.0/1 via 10.0.0.1 dev eth0 table 100 proto 74 scope site metric 2000000000
//! inet 10.0.0.9 peer 10.0.0.1/32 scope site eth0
//! ```
//!
//! The kernel prefers this address for as long as it exists. It expires like the VIP itself. The copy then stays, but
//! sends from the node's own address.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use holdfast_config::same_network;
use rtnetlink::packet_core::{NLM_F_ACK, NLM_F_CREATE, NLM_F_REQUEST};
use rtnetlink::packet_route::AddressFamily;
use rtnetlink::packet_route::route::{
    RouteAttribute, RouteFlags, RouteMessage, RouteNextHopAttribute, RouteProtocol, RouteRealm, RouteScope, RouteType,
};
use rtnetlink::packet_route::rule::{RuleAttribute, RuleFlags};
use tracing::warn;

use super::address::{address_of, host_prefix};
use super::listing::{COPIED_MAX, Listing};
use super::lookup::bounds;
use super::route::{
    LINK_LOCAL, LINK_LOCAL_PREFIX, MAIN, PROTOCOL, gateways, has_gateway, ip_of, is_direct, is_link_local, is_ours,
    is_same, is_tunnelled, key, leaves_by, metric, own_copy, selector, set, source, table,
};
use super::{Attachment, Netlink, list, with_deadline};
use crate::error::{Error, Result};

/// The metric of the halves. It is so high that a route of the node's own with the same prefix takes precedence.
const HALF_METRIC: u32 = 2_000_000_000;
/// strongSwan's routing table, whose routes get no copies. They name the source that its tunnels select. With another
/// source, packets would leave unencrypted.
const IPSEC_TABLE: u32 = 220;
/// The realm of the first VIP. Each further VIP has the next number.
const FIRST_REALM: u16 = 7400;

/// Returns the *realm* of the VIP at this position in the configuration. A realm is a number on an IPv4 route that a
/// firewall rule can match.
pub(crate) fn realm(position: usize) -> u16 {
    FIRST_REALM + position as u16
}

/// One of this node's VIPs.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Sibling {
    pub address: IpAddr,
    pub prefix: u8,
    pub interface: Option<u32>,
}

/// The tables that can choose a source address, each with the `suppress_prefixlength` values of its policy rules. Such
/// a rule ignores a route of the table whose prefix is no longer than the value.
type Tables = BTreeMap<u32, Vec<u32>>;

impl Netlink {
    /// Brings the copies up to date. The VIP must be on this node, because the kernel takes no other source.
    pub async fn set_source(&mut self) -> Result<()> {
        let link = self.attachment().await?;
        let tables = self.tables().await?;
        let Listing { routes, truncated, .. } = self.protect_routes(link.interface.index).await?;
        self.has_default_route = routes.iter().any(|route| {
            table(route) == MAIN
                && route.header.destination_prefix_length == 0
                && route.header.kind == RouteType::Unicast
        });
        // Every planned copy counts as missing until it is found among the routes.
        let mut missing = BTreeMap::<_, Vec<_>>::new();
        for copy in self.plan(&routes, &tables, &link) {
            missing.entry(key(&copy)).or_default().push(copy);
        }
        // Remove each existing copy that is not planned, or that has no effect. The kernel lists the best route first,
        // so a copy that is not a half has no effect if one of the node's own routes with its key came before it.
        let mut own_keys_seen = BTreeSet::new();
        for route in &routes {
            if !is_ours(route) {
                own_keys_seen.insert(key(route));
            } else if self.owns(route) {
                let is_effective = metric(route) == HALF_METRIC || !own_keys_seen.contains(&key(route));
                let missing = missing.entry(key(route)).or_default();
                match missing.iter().position(|copy| is_effective && is_same(route, copy)) {
                    Some(found) => drop(missing.swap_remove(found)),
                    None => self.remove(route).await?,
                }
            }
        }
        let mut missing: Vec<_> = missing.into_values().flatten().collect();
        // The kernel refuses a gateway to which it has no route yet.
        missing.sort_by_key(has_gateway);
        self.table_error = truncated
            .iter()
            .find(|table| tables.contains_key(table))
            .map(|table| format!("table {table}: over {COPIED_MAX} routes leave by its interface"));
        // A failure in the main table is an error. One in another table is only reported.
        for copy in missing {
            let table = table(&copy);
            match self.put_in_front(self.with_realm(copy)).await {
                Ok(()) => {}
                Err(error) if table == MAIN => return Err(error),
                Err(error) => self.table_error = Some(format!("table {table}: {}", error.sentence())),
            }
        }
        Ok(())
    }

    /// Removes all copies of this VIP, including those that a crashed agent has left behind.
    pub async fn clear_source(&mut self) -> Result<()> {
        self.peers.send_modify(BTreeSet::clear);
        for route in self.routes(&[]).await?.routes.iter().filter(|route| self.owns(route)) {
            self.remove(route).await?;
        }
        Ok(())
    }

    /// Gives the node's own routes on this interface another source than the VIP, because the kernel would delete them
    /// with it. A route on another interface has no copy, so it needs the source that the operator has given it.
    /// Returns the routes as they are afterwards.
    pub(super) async fn protect_routes(&self, interface: u32) -> Result<Listing> {
        let depends_on_vip = |route: &RouteMessage| {
            self.vip.is_ipv4() && !is_ours(route) && source(route) == Some(self.vip) && leaves_by(route, interface)
        };
        let listing = self.routes(&[interface]).await?;
        if !listing.routes.iter().any(depends_on_vip) {
            return Ok(listing);
        }
        for route in listing.routes.into_iter().filter(depends_on_vip) {
            if let Err(error) = self.protect_route(&route).await {
                warn!(
                    "a route of this node will be removed with the VIP: {}",
                    error.sentence()
                );
            }
        }
        self.routes(&[interface]).await
    }

    /// Replaces a route that has the VIP as its source. A route that the kernel has created gets the node's own address
    /// in the VIP's network instead, and any other route gets no source.
    async fn protect_route(&self, route: &RouteMessage) -> Result<()> {
        let mut replacement = route.clone();
        replacement.header.flags &= RouteFlags::OnLink;
        replacement
            .attributes
            .retain(|attribute| !matches!(attribute, RouteAttribute::PrefSource(_)));
        if route.header.protocol == RouteProtocol::Kernel {
            let addresses = self.addresses().await?;
            let mut own = addresses
                .iter()
                .filter(|message| leaves_by(route, message.header.index))
                .filter_map(address_of);
            let Some(own) = own.find(|address| self.is_neighbour(*address)) else {
                return Ok(());
            };
            replacement.attributes.push(RouteAttribute::PrefSource(own.into()));
        }
        // Add the replacement first, so that the destination always has a route.
        ignore_errno(libc::EEXIST, self.put_in_front(replacement).await)?;
        self.remove(route).await
    }

    /// Returns the copies that should exist, and notes the peers that they need.
    fn plan(&mut self, routes: &[RouteMessage], tables: &Tables, link: &Attachment) -> Vec<RouteMessage> {
        let network = self.network_route(routes, link);
        // Only the node's own, live routes are copied, and none that applies to certain source addresses only.
        let mut seen = BTreeSet::new();
        let own = routes.iter().filter(|route| {
            !is_ours(route) && !route.header.flags.contains(RouteFlags::Dead) && route.header.source_prefix_length == 0
        });
        let mut copies = self.link_local_copies(own.clone(), tables, link);
        let mut peers = BTreeSet::new();
        // Only the first route with each key gets a copy, because that is the best one (rule 1).
        for route in network.iter().chain(own).filter(|route| seen.insert(key(route))) {
            let Some((mut copy, suppressed)) = self.copy(route, link).zip(tables.get(&table(route))) else {
                continue;
            };
            // Choose the VIP for this route (rule 4). Without a gateway, the destination stands in for the next hop.
            let mut next_hops = gateways(&route.attributes);
            if next_hops.is_empty() {
                next_hops.extend(selector(route).1.and_then(ip_of));
            }
            let chosen = self.source_towards(next_hops.first().copied(), link);
            // Each VIP plans for itself, so exactly one of them must add the copy:
            //
            // * A copy that names its source is added by the chosen VIP.
            // * A copy without a source is added by the first VIP of the interface (`owns`), with the chosen VIP's
            //   scope. The chosen VIP contributes the addresses with the peers.
            let is_this_vip_chosen = chosen == self.vip;
            let copy_names_source = source(&copy).is_some();
            if !copy_names_source {
                copy.header.scope = self.scope(chosen).into();
            }
            if is_this_vip_chosen && !copy_names_source {
                peers.extend(next_hops.into_iter().filter(|hop| *hop != self.vip));
            }
            if self.owns(&copy) && (is_this_vip_chosen || !copy_names_source) {
                copies.extend(self.outranking(copy, suppressed));
            }
        }
        self.peers.send_replace(peers);
        copies
    }

    /// Applies rule 5 to the best route to the IPv4 link-local network in each table.
    fn link_local_copies<'a>(
        &self,
        own: impl Iterator<Item = &'a RouteMessage>,
        tables: &Tables,
        link: &Attachment,
    ) -> Vec<RouteMessage> {
        let network = IpAddr::from(LINK_LOCAL);
        let length = LINK_LOCAL_PREFIX;
        // Find the routes that cover the link-local network, and keep the most specific one of each table.
        let mut covering: Vec<_> = own
            .filter(|route| {
                let (table, prefix, destination, _) = key(route);
                let is_suppressed = |suppressed: &Vec<u32>| suppressed.contains(&prefix.into());
                self.vip.is_ipv4()
                    && prefix <= length
                    && destination.is_none_or(|destination| same_network(network, prefix, destination))
                    && tables.get(&table).is_some_and(|suppressed| !is_suppressed(suppressed))
            })
            .collect();
        covering.sort_by_key(|route| (table(route), Reverse(route.header.destination_prefix_length)));
        covering.dedup_by_key(|route| table(route));
        // Narrow each copy to that network, so that it outranks the halves, and let it name no source.
        let narrowed = |mut copy: RouteMessage| {
            copy.header.destination_prefix_length = length;
            copy.attributes
                .retain(|attribute| !matches!(attribute, RouteAttribute::PrefSource(_)));
            set(&mut copy, RouteAttribute::Destination(network.into()));
            set(&mut copy, RouteAttribute::Priority(HALF_METRIC));
            copy
        };
        let copies = covering.into_iter().filter_map(|route| self.copy(route, link));
        copies.map(narrowed).filter(|copy| self.owns(copy)).collect()
    }

    /// Returns the route's copy by rule 3, before it is halved. Returns `None` if the route must have no copy.
    fn copy(&self, route: &RouteMessage, link: &Attachment) -> Option<RouteMessage> {
        let uses_vip_interface = route.header.kind == RouteType::Unicast && leaves_by(route, link.interface.index);
        let belongs_to_tunnel = is_tunnelled(route) || table(route) == IPSEC_TABLE;
        let has_foreign_source =
            table(route) != MAIN && source(route).is_some_and(|address| !self.is_in_network_of_a_vip(address));
        if !uses_vip_interface || is_link_local(route) || belongs_to_tunnel || has_foreign_source {
            return None;
        }
        let mut copy = own_copy(route);
        copy.attributes.push(RouteAttribute::Table(table(route)));
        if self.vip.is_ipv6() || table(route) == MAIN {
            copy.attributes.push(RouteAttribute::PrefSource(self.vip.into()));
        }
        Some(copy)
    }

    fn is_in_network_of_a_vip(&self, address: IpAddr) -> bool {
        same_network(self.vip, self.prefix, address)
            || self
                .siblings
                .iter()
                .any(|sibling| same_network(sibling.address, sibling.prefix, address))
    }

    /// Returns the scope for the copies of `vip` outside the main table, and for its addresses with a peer.
    ///
    /// A higher number is a narrower scope: global is 0, site 200 and link 253. The first VIP gets 200, the second 199,
    /// and so on. A route takes the address with the highest scope that does not exceed its own. So a copy with the
    /// scope 199 passes over the first VIP, and prefers the second to the node's own global addresses.
    pub(super) fn scope(&self, vip: IpAddr) -> u8 {
        let position = self.siblings.iter().position(|sibling| sibling.address == vip);
        libc::RT_SCOPE_SITE.saturating_sub(position.unwrap_or(0) as u8)
    }

    /// Returns the routes with which a copy takes precedence over the original (rule 2). The copy is not halved if a
    /// policy rule suppresses routes by its prefix length, because the halves would escape that rule.
    fn outranking(&self, mut copy: RouteMessage, suppressed: &[u32]) -> Vec<RouteMessage> {
        let (_, prefix, destination, _) = key(&copy);
        if prefix < host_prefix(self.vip) && !suppressed.contains(&prefix.into()) {
            let (lowest, highest) = bounds(destination.unwrap_or(self.vip), prefix);
            copy.header.destination_prefix_length += 1;
            set(&mut copy, RouteAttribute::Priority(HALF_METRIC));
            let half = |address| {
                set(
                    &mut copy,
                    RouteAttribute::Destination(bounds(address, prefix + 1).0.into()),
                );
                copy.clone()
            };
            return [lowest, highest].map(half).into();
        }
        // The copy stays whole. In IPv4 it keeps the original's metric, and `put_in_front` gives it precedence. Two
        // IPv6 routes of one metric would share the traffic, so that copy needs a lower metric. There is none below 1,
        // because the kernel reads 0 as 1024.
        match metric(&copy) {
            _ if self.vip.is_ipv4() => {}
            0 | 1 => return Vec::new(),
            metric => set(&mut copy, RouteAttribute::Priority(metric - 1)),
        }
        vec![copy]
    }

    /// Marks the copy with the VIP's realm. Only an IPv4 copy that names its source gets one, because the kernel
    /// deletes such a route together with the VIP.
    fn with_realm(&self, mut copy: RouteMessage) -> RouteMessage {
        let position = self.siblings.iter().position(|vip| vip.address == self.vip);
        let destination = realm(position.unwrap_or(0));
        let realm = source(&copy)
            .filter(IpAddr::is_ipv4)
            .map(|_| RouteRealm::new(0, destination));
        for attribute in &mut copy.attributes {
            if let RouteAttribute::MultiPath(hops) = attribute {
                hops.iter_mut()
                    .for_each(|hop| hop.attributes.extend(realm.map(RouteNextHopAttribute::Realm)));
            }
        }
        copy.attributes.extend(realm.map(RouteAttribute::Realm));
        copy
    }

    /// Returns true if the route is a copy that this VIP adds and removes. A copy belongs to the VIP that it names as
    /// its source. One without a source belongs to the first VIP of its family on its interface. If no VIP matches,
    /// each of them treats the copy as its own.
    fn owns(&self, route: &RouteMessage) -> bool {
        let is_owner = |vip: &&Sibling| match source(route) {
            Some(source) => vip.address == source,
            None => {
                vip.address.is_ipv4() == self.vip.is_ipv4()
                    && vip.interface.is_some_and(|index| leaves_by(route, index))
            }
        };
        is_ours(route)
            && self
                .siblings
                .iter()
                .find(is_owner)
                .is_none_or(|vip| vip.address == self.vip)
    }

    /// Returns the VIP that is the source for this next hop (rule 4).
    fn source_towards(&self, next_hop: Option<IpAddr>, link: &Attachment) -> IpAddr {
        let competes =
            |vip: &&Sibling| vip.interface == Some(link.interface.index) && vip.address.is_ipv4() == self.vip.is_ipv4();
        let is_near = |vip: &&Sibling| next_hop.is_some_and(|hop| same_network(vip.address, vip.prefix, hop));
        let mut competing = self.siblings.iter().filter(competes);
        let source = competing.clone().find(is_near).or_else(|| competing.next());
        source.map_or(self.vip, |source| source.address)
    }

    /// Returns the route to the VIP's network that has to be added, unless the node's own routes lead there directly.
    fn network_route(&self, routes: &[RouteMessage], link: &Attachment) -> Option<RouteMessage> {
        if !link.manages_routes
            || self.prefix == host_prefix(self.vip)
            || self.source_towards(Some(self.vip), link) != self.vip
        {
            return None;
        }
        let covers = |route: &&RouteMessage| {
            let (length, destination, ..) = selector(route);
            let matches = |address| same_network(self.vip, length, address);
            !is_ours(route)
                && table(route) == MAIN
                && length <= self.prefix
                && destination.and_then(ip_of).is_none_or(matches)
        };
        let best = routes
            .iter()
            .filter(covers)
            .min_by_key(|route| Reverse(route.header.destination_prefix_length));
        if best.is_some_and(|route| is_direct(route, link)) {
            return None;
        }
        let mut route = RouteMessage::default();
        route.header.address_family = self.family();
        route.header.destination_prefix_length = self.prefix;
        route.header.table = MAIN as u8;
        route.header.protocol = RouteProtocol::Other(PROTOCOL);
        route.header.scope = RouteScope::Link;
        route.header.kind = RouteType::Unicast;
        route.attributes = vec![
            RouteAttribute::Destination(bounds(self.vip, self.prefix).0.into()),
            RouteAttribute::Oif(link.interface.index),
        ];
        Some(route)
    }

    /// Returns the tables that can choose a source address. A policy rule for certain sources or for forwarded packets
    /// does not count, because it applies only once the source has been chosen.
    async fn tables(&self) -> Result<Tables> {
        let request = || self.handle.rule().dump().match_family(self.family()).execute();
        let rules = match list("listing the routing rules", request).await {
            // The kernel has no policy routing.
            Err(error @ Error::Netlink { .. }) if !error.is_shortage() => Vec::new(),
            rules => rules?,
        };
        let mut tables = Tables::from([(MAIN, Vec::new())]);
        for rule in rules {
            let mut table = rule.header.table.into();
            let mut suppressed = None;
            // The rule must not select by source address. `iif lo` selects what this node itself sends.
            let mut applies = rule.header.src_len == 0;
            for attribute in rule.attributes {
                match attribute {
                    RuleAttribute::Table(number) => table = number,
                    RuleAttribute::SuppressPrefixLen(length) => suppressed = Some(length),
                    RuleAttribute::IifName(name) => applies &= name == "lo",
                    _ => {}
                }
            }
            if applies || table == MAIN || rule.header.flags.contains(RuleFlags::Invert) {
                tables.entry(table).or_default().extend(suppressed);
            }
        }
        Ok(tables)
    }

    /// Removes a route. It is no error if the kernel has already removed it together with the VIP.
    pub(super) async fn remove(&self, route: &RouteMessage) -> Result<()> {
        let request = self.handle.route().del(route.clone()).execute();
        ignore_errno(libc::ESRCH, with_deadline("removing a route of the VIP", request).await)
    }

    /// Adds a route before the existing ones with the same key. The kernel does that for a request that has none of the
    /// flags `NLM_F_EXCL`, `NLM_F_REPLACE` and `NLM_F_APPEND`.
    pub(super) async fn put_in_front(&self, copy: RouteMessage) -> Result<()> {
        let flags = NLM_F_REQUEST | NLM_F_ACK | NLM_F_CREATE;
        let request = self.handle.route().add(copy).set_flags(flags).execute();
        with_deadline("adding a route for the VIP", request).await
    }

    pub(super) fn family(&self) -> AddressFamily {
        if self.vip.is_ipv4() {
            AddressFamily::Inet
        } else {
            AddressFamily::Inet6
        }
    }
}

/// Turns the kernel's refusal with this error number into a success.
pub(super) fn ignore_errno(errno: i32, outcome: Result<()>) -> Result<()> {
    match outcome {
        Err(error) if error.errno() == Some(errno) => Ok(()),
        outcome => outcome,
    }
}
