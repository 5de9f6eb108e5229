//! Adds, renews and removes the VIP.
//!
//! The VIP gets the prefix length of a single host, and no route. With the network's own prefix length, it would become
//! the primary address whenever the node's static address is removed and added again. The kernel would then delete the
//! static address together with the VIP. The node's route to its own network is never touched.
//!
//! An *instance* is one entry for the VIP in the kernel's list of addresses. Besides the main one, there is an instance
//! for each of `Netlink::peers`. These make the VIP the source of routes outside the main table. The header of
//! `source.rs` has an example.

use std::net::IpAddr;

pub(super) use holdfast_system::interfaces::address_of;
use rtnetlink::packet_route::address::{
    AddressAttribute, AddressCacheInfo, AddressFlags, AddressHeaderFlags, AddressMessage,
};
use tracing::{info, warn};

use super::{Netlink, command, list, with_deadline};
use crate::error::{Error, Result};

impl Netlink {
    /// Adds the address, or gives the one that is there its full lifetime again.
    pub async fn put_address(&mut self) -> Result<()> {
        let index = self.attachment().await?.interface.index;
        if let Err(error) = self.put_instance(index, None).await {
            // The interface may have been replaced. The next attempt reports it if there is none.
            let _ = self.refresh_attachment().await;
            return Err(error);
        }
        self.is_held = true;
        let peers = self.peers.borrow().clone();
        for peer in peers {
            self.put_instance(index, Some(peer)).await?;
        }
        Ok(())
    }

    /// Adds or renews the main instance, or the one for `peer`.
    ///
    /// An instance for a peer has a narrower scope, so the kernel puts it before the node's own addresses. A route of
    /// that scope takes the instance as its source if the peer is the route's gateway, or if the route has no gateway.
    async fn put_instance(&self, index: u32, peer: Option<IpAddr>) -> Result<()> {
        let mut request = self.handle.address().replace_ip(index, self.vip, host_prefix(self.vip));
        if let Some(peer) = peer {
            let message = request.message_mut();
            message.header.scope = self.scope(self.vip).into();
            message.attributes = vec![AddressAttribute::Local(self.vip), AddressAttribute::Address(peer)];
        }
        let attributes = &mut request.message_mut().attributes;
        // Duplicate address detection is turned off, because it would hold an IPv6 address back for a second or more.
        attributes.push(AddressAttribute::Flags(
            AddressFlags::NoPrefixRoute | AddressFlags::NoDad,
        ));
        let mut lifetime = AddressCacheInfo::default();
        lifetime.ifa_valid = self.valid_s;
        // An IPv6 VIP is deprecated from the start. The kernel then chooses it as the source only if a route names it,
        // as this agent's routes do.
        lifetime.ifa_preferred = if self.vip.is_ipv6() { 0 } else { self.valid_s };
        attributes.push(AddressAttribute::CacheInfo(lifetime));
        with_deadline("adding or renewing the VIP", request.execute()).await
    }

    /// Removes every instance of the VIP but this agent's own. One that somebody added without a lifetime would stay
    /// when this node hangs, and one on a former interface would answer there.
    pub(crate) async fn drop_duplicates(&mut self) -> Result<()> {
        let vip = self.vip;
        let index = self.attachment().await?.interface.index;
        // An interface has an IPv6 address only once, whatever the prefix.
        let is_own = |message: &AddressMessage| {
            message.header.index == index && (vip.is_ipv6() || message.header.prefix_len == host_prefix(vip))
        };
        let instances = self
            .addresses()
            .await?
            .into_iter()
            .filter(|message| address_of(message) == Some(vip));
        let (own, duplicates): (Vec<_>, Vec<_>) = instances.partition(is_own);
        if own.is_empty() {
            return Ok(());
        }
        for message in duplicates {
            info!(
                interface = message.header.index,
                "removing a second instance of the VIP"
            );
            self.protect_dependents(&message).await;
            with_deadline(
                "removing a second instance of the VIP",
                self.handle.address().del(message).execute(),
            )
            .await?;
        }
        Ok(())
    }

    /// Removes the VIP from every interface that has it, whatever its prefix length. Then it lists the addresses again,
    /// and returns true if the VIP is still there.
    pub async fn drop_address(&mut self) -> Result<bool> {
        self.is_held = false;
        self.peers.send_modify(std::collections::BTreeSet::clear);
        for message in self.addresses().await? {
            if address_of(&message) == Some(self.vip) {
                self.protect_dependents(&message).await;
                // The address may have expired since it was listed, so only the check below counts.
                let _ = with_deadline("removing the VIP", self.handle.address().del(message).execute()).await;
            }
        }
        self.read_address().await
    }

    /// Returns true if any interface has the VIP.
    pub async fn read_address(&self) -> Result<bool> {
        Ok(self
            .addresses()
            .await?
            .iter()
            .any(|message| address_of(message) == Some(self.vip)))
    }

    pub(super) async fn addresses(&self) -> Result<Vec<AddressMessage>> {
        list("listing the addresses", || self.handle.address().dump().execute()).await
    }

    /// Prepares the removal of an instance that somebody else has added. The node's own addresses and routes may depend
    /// on such an instance, and the kernel would delete them with it.
    async fn protect_dependents(&self, instance: &AddressMessage) {
        let header = &instance.header;
        let is_foreign =
            header.prefix_len < host_prefix(self.vip) || header.flags.contains(AddressHeaderFlags::Permanent);
        if is_foreign && self.vip.is_ipv4() {
            let promoted = promote_secondaries(header.index).map_err(Error::io("setting promote_secondaries"));
            if let Err(error) = promoted.and(self.protect_routes(header.index).await.map(drop)) {
                warn!(
                    "removing the VIP may remove this node's own address or routes: {}",
                    error.sentence()
                );
            }
        }
    }
}

/// Turns on the setting `promote_secondaries` of an interface.
///
/// Without it, deleting the first IPv4 address of a network also deletes the others. A VIP that the server's network
/// configuration has added can be that first address. This uses netlink, which also works where /proc/sys is read-only.
fn promote_secondaries(index: u32) -> std::io::Result<()> {
    const IFLA_INET_CONF: u16 = 1;
    const IPV4_DEVCONF_PROMOTE_SECONDARIES: u16 = 20;
    // A netlink attribute has two bytes for its length, which includes this header, two for its type, and its value.
    let nest =
        |inner: Vec<u8>, kind: u16| [&(4 + inner.len() as u16).to_ne_bytes()[..], &kind.to_ne_bytes(), &inner].concat();
    // The value 1 is wrapped in these nested attributes, the innermost first.
    let path = [
        IPV4_DEVCONF_PROMOTE_SECONDARIES,
        IFLA_INET_CONF,
        libc::AF_INET as u16,
        libc::IFLA_AF_SPEC,
    ];
    let setting = path.into_iter().fold(1_u32.to_ne_bytes().into(), nest);
    // This is a `struct ifinfomsg` with only the interface's index set.
    let link = [0, index, 0, 0].map(u32::to_ne_bytes).concat();
    command(libc::NETLINK_ROUTE, libc::RTM_SETLINK, &[link, setting].concat())
}

pub(super) fn host_prefix(address: IpAddr) -> u8 {
    if address.is_ipv4() { 32 } else { 128 }
}
