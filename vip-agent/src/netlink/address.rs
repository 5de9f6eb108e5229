//! The virtual address itself.
//!
//! It is added with the prefix of a single host and without a route: in the network's own prefix it would become
//! the primary address whenever the node's static one is taken off and set again, and the kernel would then delete the
//! static address together with it. The node's connected route is never touched either way.

use std::net::IpAddr;

use rtnetlink::packet_route::address::{AddressAttribute, AddressFlags, AddressMessage, CacheInfo};
use tracing::{info, warn};

use super::{Netlink, ask, list};
use crate::error::Result;

impl Netlink {
    /// Adds the address, or gives the one that is there its full lifetime again.
    pub async fn put_address(&mut self) -> Result<()> {
        let interface = self.place().await?.interface;
        let mut request = self
            .handle
            .address()
            .add(interface.index, self.vip, host_prefix(self.vip))
            .replace();
        let attributes = &mut request.message_mut().attributes;
        // No duplicate-address detection: it would hold an IPv6 address back for a second or more.
        attributes.push(AddressAttribute::Flags(
            AddressFlags::Noprefixroute | AddressFlags::Nodad,
        ));
        let mut lifetime = CacheInfo::default();
        lifetime.ifa_valid = self.valid_s;
        // Deprecated from the start, an IPv6 address is never chosen as source unless a route says so: ours does.
        lifetime.ifa_preferred = if self.vip.is_ipv6() { 0 } else { self.valid_s };
        attributes.push(AddressAttribute::CacheInfo(lifetime));
        let done = ask("adding or renewing the VIP", request.execute()).await;
        match done {
            Ok(()) => self.is_held = true,
            // The interface may have been replaced. The next attempt reports it if there is none.
            Err(_) => drop(self.refresh_place().await),
        }
        done
    }

    /// Removes every instance of the VIP but this agent's own. One that somebody added without a lifetime would stay
    /// when this node hangs, and one on a former interface would answer there.
    pub(crate) async fn drop_duplicates(&mut self) -> Result<()> {
        let (vip, index) = (self.vip, self.place().await?.interface.index);
        // An interface has an IPv6 address only once, whatever the prefix.
        let is_own = |message: &AddressMessage| {
            message.header.index == index && (vip.is_ipv6() || message.header.prefix_len == host_prefix(vip))
        };
        let instances = self
            .addresses()
            .await?
            .into_iter()
            .filter(|it| address_of(it) == Some(vip));
        let (own, duplicates): (Vec<_>, Vec<_>) = instances.partition(is_own);
        for message in duplicates.into_iter().filter(|_| !own.is_empty()) {
            info!(
                interface = message.header.index,
                "removing a second instance of the VIP"
            );
            spare_secondaries(&message);
            ask(
                "removing a second instance of the VIP",
                self.handle.address().del(message).execute(),
            )
            .await?;
        }
        Ok(())
    }

    /// Removes the address from every interface that has it, whatever its prefix, then reads back.
    pub async fn drop_address(&mut self) -> Result<bool> {
        self.is_held = false;
        for message in self.addresses().await? {
            if address_of(&message) == Some(self.vip) {
                spare_secondaries(&message);
                // It may have run out since it was listed: what counts is what is read back.
                let _ = ask("removing the VIP", self.handle.address().del(message).execute()).await;
            }
        }
        self.read_address().await
    }

    /// Whether any interface has the address.
    pub async fn read_address(&self) -> Result<bool> {
        Ok(self
            .addresses()
            .await?
            .iter()
            .any(|message| address_of(message) == Some(self.vip)))
    }

    pub(super) async fn addresses(&self) -> Result<Vec<AddressMessage>> {
        list("listing the addresses", self.handle.address().get().execute()).await
    }
}

/// Deleting the first IPv4 address of a network also deletes the others, unless the kernel is told to promote one. A VIP
/// that the network files have added can be that first address.
#[expect(clippy::disallowed_methods, reason = "it is a setting of the kernel")]
fn spare_secondaries(doomed: &AddressMessage) {
    let is_in_network = address_of(doomed).is_some_and(|it| it.is_ipv4() && doomed.header.prefix_len < host_prefix(it));
    if is_in_network && let Err(error) = std::fs::write("/proc/sys/net/ipv4/conf/all/promote_secondaries", "1") {
        warn!(%error, "cannot set promote_secondaries; removing the VIP may remove this node's own address");
    }
}

/// The local one: on a point-to-point link the other is the peer's.
pub(super) fn address_of(message: &AddressMessage) -> Option<IpAddr> {
    let mut found = None;
    for attribute in &message.attributes {
        match attribute {
            AddressAttribute::Local(address) => return Some(*address),
            AddressAttribute::Address(address) => found = Some(*address),
            _ => {}
        }
    }
    found
}

pub(super) fn host_prefix(address: IpAddr) -> u8 {
    if address.is_ipv4() { 32 } else { 128 }
}
