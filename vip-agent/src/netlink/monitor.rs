//! Follows the kernel's notifications about interfaces, addresses, routes and rules.

use std::net::IpAddr;
use std::time::Duration;

use futures::{FutureExt as _, StreamExt as _};
use rtnetlink::MulticastGroup as Group;
use rtnetlink::packet_core::NetlinkPayload;
use rtnetlink::packet_route::RouteNetlinkMessage as Message;
use rtnetlink::packet_route::address::AddressHeaderFlags;

use super::address::address_of;
use super::route::{LOCAL, is_ours, table};
use crate::error::{Error, Result};

/// One command causes a burst of notifications. They are reported together, which also bounds the rate of reports.
const BURST: Duration = Duration::from_millis(50);

/// What has changed. A burst of notifications is reported as the greatest of its changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Change {
    Other,
    /// A rule has changed, or a route that belongs neither to this agent nor to the local table.
    Routing,
}

/// Calls `changed` after each change that may concern the VIP. Must be called inside a runtime, which hosts the tasks.
pub(crate) fn monitor(vips: Vec<IpAddr>, changed: impl Fn(Change) + Send + 'static) -> Result<()> {
    let mut groups = vec![Group::Link];
    if vips.iter().any(IpAddr::is_ipv4) {
        groups.extend([Group::Ipv4Ifaddr, Group::Ipv4Route, Group::Ipv4Rule]);
    }
    if vips.iter().any(IpAddr::is_ipv6) {
        groups.extend([Group::Ipv6Ifaddr, Group::Ipv6Route, Group::Ipv6Rule]);
    }
    let (connection, _, mut messages) = rtnetlink::new_multicast_connection(&groups).map_err(Error::NetlinkSocket)?;
    tokio::spawn(connection);
    tokio::spawn(async move {
        while let Some(Ok((first, _))) = messages.next().await {
            let Some(mut change) = classify(&vips, &first.payload) else {
                continue;
            };
            tokio::time::sleep(BURST).await;
            while let Some(Some(Ok((next, _)))) = messages.next().now_or_never() {
                change = change.max(classify(&vips, &next.payload).unwrap_or(change));
            }
            changed(change);
        }
    });
    Ok(())
}

/// Returns `None` for the echo of this agent's own renewals and routes.
fn classify(vips: &[IpAddr], payload: &NetlinkPayload<Message>) -> Option<Change> {
    let NetlinkPayload::InnerMessage(message) = payload else {
        // The socket's buffer overflowed, so anything may have changed.
        return Some(Change::Other);
    };
    match message {
        Message::NewAddress(address)
            if address_of(address).is_some_and(|added| vips.contains(&added))
                && !address.header.flags.contains(AddressHeaderFlags::Permanent) =>
        {
            None
        }
        Message::NewRoute(route) if is_ours(route) => None,
        Message::NewRoute(route) | Message::DelRoute(route) if !is_ours(route) && table(route) != LOCAL => {
            Some(Change::Routing)
        }
        Message::NewRule(_) | Message::DelRule(_) => Some(Change::Routing),
        _ => Some(Change::Other),
    }
}
