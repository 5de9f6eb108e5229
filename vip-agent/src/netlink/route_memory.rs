//! Gives an interface whose only IPv4 addresses are VIPs its routes back. Linux deletes them with the last address.
//!
//! 1. While the interface has VIPs, its static routes are noted together with the times at which those VIPs were added.
//! 2. When none of those VIPs is left, the kernel has deleted the routes, whether or not a VIP has been added again
//!    since. They are then added again at once. So a standby has them too, and the operator can change them as usual.
//! 3. The notes are in a file that outlasts the agent but no boot, because a VIP may expire while no agent runs.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::IpAddr;
use std::path::PathBuf;

use rtnetlink::packet_core::{Emitable as _, Parseable as _};
use rtnetlink::packet_route::address::{AddressAttribute, AddressMessage};
use rtnetlink::packet_route::route::{RouteAttribute, RouteFlags, RouteMessage, RouteProtocol};
use serde::{Deserialize, Serialize};
use tracing::{info, warn};

use super::address::address_of;
use super::route::{has_gateway, is_copied_attribute, output_interface};
use super::source::ignore_errno;
use super::{Interface, Netlink, with_deadline};
use crate::error::Result;
use crate::handoff;

/// A set of addresses, each with the kernel's time of its creation. A renewal keeps that time.
type Instances = BTreeSet<(IpAddr, u32)>;

/// The VIPs and routes that one interface had at the last update.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
struct Note {
    vips: Instances,
    /// The routes, as netlink messages.
    routes: Vec<Vec<u8>>,
}

pub(crate) struct RouteMemory {
    /// One connection for each VIP. There is at least one.
    vips: Vec<Netlink>,
    file: PathBuf,
    /// The notes, by the index of their interface.
    notes: BTreeMap<u32, Note>,
}

impl RouteMemory {
    pub(crate) fn open(vips: Vec<Netlink>, file: PathBuf) -> Self {
        let notes = serde_json::from_slice(&fs::read(&file).unwrap_or_default()).unwrap_or_default();
        Self { vips, file, notes }
    }

    /// Restores what was deleted, and notes the present routes. After an error, the earlier notes stay.
    pub(crate) async fn update(&mut self) -> Result<()> {
        let links = self.vips[0].links().await?;
        let mut notes = BTreeMap::new();
        let mut visited = BTreeSet::new();
        for vip in self.vips.iter().filter(|vip| vip.vip.is_ipv4()) {
            let interface = match vip.configured_attachment(&links).await {
                Ok(attachment) => attachment.interface,
                Err(error) if error.is_missing_interface() => continue,
                Err(error) => return Err(error),
            };
            if visited.insert(interface.index)
                && let Some(note) = self.update_interface(vip, &interface).await?
            {
                notes.insert(interface.index, note);
            }
        }
        if notes != self.notes {
            let text = serde_json::to_string(&notes).unwrap_or_default();
            if let Err(error) = handoff::replace(&self.file, &text) {
                warn!(%error, "cannot write {}, so the next agent could not restore a route", self.file.display());
            }
            self.notes = notes;
        }
        Ok(())
    }

    /// Returns the new note, or `None` if the interface has no route to lose.
    async fn update_interface(&self, netlink: &Netlink, interface: &Interface) -> Result<Option<Note>> {
        let earlier = self.notes.get(&interface.index);
        let before = netlink.instances(interface).await?;
        // If none of the noted VIPs is left, the kernel has deleted the routes.
        if let Some(note) = earlier.filter(|note| note.vips.is_disjoint(&before)) {
            netlink.restore(interface, &note.routes).await?;
        }
        // An interface with an address of its own keeps its routes, so it needs no note.
        let is_vip = |address: &IpAddr| self.vips.iter().any(|vip| vip.vip == *address);
        if before.is_empty() || !before.iter().all(|(address, _)| is_vip(address)) {
            return Ok(None);
        }
        let listed = netlink.routes(&[interface.index]).await?.routes;
        // The VIP may have been removed during the listing. That causes another update, which needs the earlier note.
        if netlink.instances(interface).await? != before {
            return Ok(earlier.cloned());
        }
        let own = listed.iter().filter(|route| is_static_on(route, interface));
        let routes: Vec<Vec<u8>> = own.filter_map(encode).collect();
        Ok((!routes.is_empty()).then_some(Note { vips: before, routes }))
    }
}

impl Netlink {
    /// Returns the interface's IPv4 addresses.
    async fn instances(&self, interface: &Interface) -> Result<Instances> {
        let instance = |message: &AddressMessage| {
            let address = address_of(message).filter(IpAddr::is_ipv4)?;
            let created = message.attributes.iter().find_map(|attribute| match attribute {
                AddressAttribute::CacheInfo(times) => Some(times.cstamp),
                _ => None,
            });
            Some((address, created.unwrap_or(0)))
        };
        let all = self.addresses().await?;
        let own = all.iter().filter(|message| message.header.index == interface.index);
        Ok(own.filter_map(instance).collect())
    }

    /// Adds the noted routes again. A route that the operator has added meanwhile takes precedence. The kernel accepts
    /// no route while the interface is down, and whoever brings it up adds the routes then.
    async fn restore(&self, interface: &Interface, routes: &[Vec<u8>]) -> Result<()> {
        for mut route in routes.iter().filter_map(|bytes| RouteMessage::parse(&bytes[..]).ok()) {
            // The gateway's network is known only while the interface has an address in it.
            route.header.flags = if has_gateway(&route) {
                RouteFlags::OnLink
            } else {
                RouteFlags::empty()
            };
            let added = with_deadline("restoring a route", self.handle.route().add(route).execute()).await;
            match ignore_errno(libc::EEXIST, added) {
                Err(error) if error.is_shortage() => return Err(error),
                Err(error) => warn!(interface = interface.name, "{}", error.sentence()),
                Ok(()) => {}
            }
        }
        info!(
            "{} has its routes again, which Linux had deleted with the VIP",
            interface.name
        );
        Ok(())
    }
}

/// Returns true for a static route whose only next hop is on this interface. No other route needs restoring: a routing
/// daemon adds its routes again itself, and the kernel revives a route that has further next hops.
fn is_static_on(route: &RouteMessage, interface: &Interface) -> bool {
    let protocols = [RouteProtocol::Boot, RouteProtocol::Static, RouteProtocol::Unspec];
    protocols.contains(&route.header.protocol) && output_interface(route) == Some(interface.index)
}

/// Returns the route as a netlink message. The source address is left out, because it could only be a VIP. The agent's
/// copy of the route names that VIP (see `source.rs`).
fn encode(route: &RouteMessage) -> Option<Vec<u8>> {
    let mut route = route.clone();
    route
        .attributes
        .retain(|attribute| is_copied_attribute(attribute) || matches!(attribute, RouteAttribute::Table(_)));
    let mut bytes = Vec::new();
    route.emit(&mut bytes).ok()?;
    Some(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The text follows the source of 0.5.0. An unreadable file would silently count as empty.
    #[test]
    fn the_notes_of_an_earlier_release_are_read() {
        let text = r#"{"2":{"vips":[["192.0.2.1",700]],"routes":[[2,0]]}}"#;
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, text).unwrap();
        let memory = RouteMemory::open(Vec::new(), file.path().to_owned());
        assert_eq!(serde_json::to_string(&memory.notes).unwrap(), text);
    }
}
