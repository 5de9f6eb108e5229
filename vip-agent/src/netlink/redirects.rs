//! Keeps ICMP redirects away from a standby's probes of a routed VIP.
//!
//! A router tells its neighbours which of them has the VIP, and Linux believes that for five minutes. The probes would
//! then ask the old node after a move, and would pass although the router has lost its route. The kernel attaches a
//! redirect to the route that was used, so a new route to the VIP has none.

use rtnetlink::packet_route::route::{RouteAttribute, RouteFlags, RouteMessage, RouteType};

use super::Netlink;
use super::address::host_prefix;
use super::route::{gateways, is_ours, own_copy, set, table};
use crate::error::Result;

impl Netlink {
    /// If the traffic to the VIP is redirected, adds a route that leads through the configured gateway again.
    pub(crate) async fn bypass_redirect(&self) -> Result<()> {
        // The route of the previous probes has attracted a redirect of its own.
        self.end_bypass().await?;
        let (Some(used), Some(configured)) = (
            self.route_to_vip(RouteFlags::empty()).await?,
            self.matching_route().await?,
        ) else {
            return Ok(());
        };
        // The traffic is redirected if the kernel uses a gateway that the routing table does not name.
        let configured_gateways = gateways(&configured.attributes);
        let mut used_gateways = gateways(&used.attributes).into_iter();
        if configured_gateways.is_empty() || used_gateways.any(|gateway| configured_gateways.contains(&gateway)) {
            return Ok(());
        }
        let mut bypass = own_copy(&configured);
        bypass.header.destination_prefix_length = host_prefix(self.vip);
        set(&mut bypass, RouteAttribute::Table(table(&configured)));
        set(&mut bypass, RouteAttribute::Destination(self.vip.into()));
        // This is the best metric. In IPv6, a metric of 0 means 1024.
        set(&mut bypass, RouteAttribute::Priority(u32::from(self.vip.is_ipv6())));
        self.put_in_front(bypass).await
    }

    /// Removes the route that `bypass_redirect` has added, if there is one.
    pub(crate) async fn end_bypass(&self) -> Result<()> {
        let is_bypass =
            |route: &RouteMessage| is_ours(route) && route.header.destination_prefix_length == host_prefix(self.vip);
        match self.matching_route().await?.filter(is_bypass) {
            Some(route) => self.remove(&route).await,
            None => Ok(()),
        }
    }

    /// Returns the entry of the routing table that applies to the VIP, without the effect of any redirect.
    async fn matching_route(&self) -> Result<Option<RouteMessage>> {
        // In IPv6, the answer always names the table, and the flag for that is not valid.
        let mut flags = RouteFlags::FibMatch;
        flags.set(RouteFlags::LookupTable, self.vip.is_ipv4());
        self.route_to_vip(flags).await
    }

    /// Returns `None` if the VIP is unreachable or on this node.
    async fn route_to_vip(&self, flags: RouteFlags) -> Result<Option<RouteMessage>> {
        let route = self.look_up_with(self.vip, None, flags).await?.ok();
        Ok(route.filter(|route| route.header.kind == RouteType::Unicast))
    }
}
