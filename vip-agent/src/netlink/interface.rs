//! Looks up the VIP's interface, which `holdfast_system::interfaces` chooses, and classifies the others.

use std::net::IpAddr;

use holdfast_config::{is_routed, same_network};
use holdfast_system::interfaces::{Carrier, Link, address_of, carrier_of, choose, default_route};
use rtnetlink::packet_route::link::{LinkAttribute, LinkFlags, LinkMessage};

use super::{Netlink, list, with_deadline};
use crate::error::{Error, Result};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Interface {
    pub index: u32,
    pub name: String,
    /// `None` if the interface is not Ethernet.
    pub mac: Option<[u8; 6]>,
    /// The interface is up and has a carrier.
    pub has_link: bool,
}

/// The interface on which the VIP belongs, with what the routes and the probes need to know about it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Attachment {
    pub interface: Interface,
    /// The ports of a bridge or bond through which the interface was found.
    pub ports: Vec<u32>,
    /// True if the VIP's network is reached through this interface and the main table. That is not so for an interface
    /// that is down or in a VRF, nor for a loopback, dummy or tunnel interface, whose addresses are reached by routing.
    pub manages_routes: bool,
    /// The MAC addresses of all interfaces. Linux answers for the VIP on any of them, which is no conflict.
    pub own_macs: Vec<[u8; 6]>,
}

/// The indexes of all interfaces, in the two groups that the VIP's packet filter needs (see `address::gate`).
#[derive(Debug, Default)]
pub(crate) struct Links {
    /// The interfaces through which this node's own packets can leave it.
    pub senders: Vec<u32>,
    /// The ports of bridges and bonds, and the loopback interface.
    pub ports: Vec<u32>,
}

impl Links {
    pub(crate) fn all(&self) -> Vec<u32> {
        [&self.senders[..], &self.ports].concat()
    }
}

impl Netlink {
    pub(crate) async fn classify_links(&self) -> Result<Links> {
        let mut links = Links::default();
        for link in self.links().await? {
            let is_port = Link::of(&link, &[]).controller.is_some();
            if is_port || link.header.flags.contains(LinkFlags::Loopback) {
                links.ports.push(link.header.index);
            } else {
                links.senders.push(link.header.index);
            }
        }
        Ok(links)
    }

    /// Looks up the interface that the configuration describes now.
    pub async fn find_interface(&self) -> Result<Interface> {
        let links = self.links().await?;
        self.configured_attachment(&links)
            .await
            .map(|attachment| attachment.interface)
    }

    /// Finds the VIP's interface again, and returns its name. If none matches the configuration any more, as after a
    /// rename, a VIP that this agent holds stays on its interface for as long as that exists.
    pub(crate) async fn refresh_attachment(&mut self) -> Result<String> {
        let links = self.links().await?;
        match self.configured_attachment(&links).await {
            Ok(attachment) => Ok(self.attachment.insert(attachment).interface.name.clone()),
            Err(error) if error.is_missing_interface() => {
                let held_on = self.attachment.take().filter(|_| self.is_held);
                self.attachment = held_on.and_then(|attachment| attachment_of(&links, attachment.interface.index));
                Err(error)
            }
            Err(error) => Err(error),
        }
    }

    pub(super) async fn links(&self) -> Result<Vec<LinkMessage>> {
        list("listing the interfaces", || self.handle.link().dump().execute()).await
    }

    /// Chooses the VIP's interface among `links`. Unless the configuration names one, it is the interface with an
    /// address in the VIP's network. A routed VIP has no network of its own, and uses the interface of the default
    /// route.
    pub(super) async fn configured_attachment(&self, links: &[LinkMessage]) -> Result<Attachment> {
        if self.wanted_interface.is_none() && is_routed(self.vip, self.prefix) {
            let index = with_deadline(
                "looking up the default route",
                default_route(&self.handle, self.vip.is_ipv6()),
            )
            .await?;
            return index
                .and_then(|index| attachment_of(links, index))
                .ok_or(Error::NoDefaultRoute { address: self.vip });
        }
        let addresses = match self.wanted_interface {
            Some(_) => Vec::new(),
            None => self.addresses().await?,
        };
        let all: Vec<_> = links.iter().map(|link| Link::of(link, &addresses)).collect();
        let chosen = choose(&all, self.wanted_interface.as_deref(), |address| {
            self.is_neighbour(address)
        });
        let missing = || match self.wanted_interface.clone() {
            Some(name) => Error::NoSuchInterface { name },
            None => Error::NoInterfaceInNetwork {
                address: self.vip,
                prefix: self.prefix,
            },
        };
        chosen
            .and_then(|carrier| attachment(links, carrier))
            .ok_or_else(missing)
    }

    /// Returns this node's own address in the VIP's network on the VIP's interface. Another VIP does not count.
    pub(crate) async fn neighbour_address(&self) -> Result<Option<IpAddr>> {
        let index = self.attachment.as_ref().map(|attachment| attachment.interface.index);
        let addresses = self.addresses().await?;
        let on_interface = addresses.iter().filter(|it| Some(it.header.index) == index);
        let is_vip = |address: IpAddr| self.siblings.iter().any(|sibling| sibling.address == address);
        Ok(on_interface
            .filter_map(address_of)
            .find(|address| self.is_neighbour(*address) && !is_vip(*address)))
    }

    /// Returns true if this agent has added the VIP and has not dropped it since.
    pub(crate) fn is_held(&self) -> bool {
        self.is_held
    }

    /// Returns true for another address in the VIP's network.
    pub(super) fn is_neighbour(&self, address: IpAddr) -> bool {
        address != self.vip && same_network(self.vip, self.prefix, address)
    }
}

pub(super) fn attachment_of(links: &[LinkMessage], index: u32) -> Option<Attachment> {
    let all: Vec<_> = links.iter().map(|link| Link::of(link, &[])).collect();
    attachment(links, carrier_of(&all, index)?)
}

fn attachment(links: &[LinkMessage], carrier: Carrier<'_>) -> Option<Attachment> {
    let link = links.iter().find(|link| link.header.index == carrier.link.index)?;
    let flags = link.header.flags;
    Some(Attachment {
        interface: Interface {
            has_link: carrier.has_link,
            ..interface_of(link)
        },
        ports: carrier.ports,
        manages_routes: flags.contains(LinkFlags::Up)
            && !flags.intersects(LinkFlags::Loopback | LinkFlags::NoArp)
            && controller_of(link).is_none(),
        own_macs: links.iter().filter_map(mac_of).collect(),
    })
}

pub(super) fn interface_of(link: &LinkMessage) -> Interface {
    let name = link.attributes.iter().find_map(|attribute| match attribute {
        LinkAttribute::IfName(name) => Some(name.clone()),
        _ => None,
    });
    Interface {
        index: link.header.index,
        name: name.unwrap_or_default(),
        mac: mac_of(link),
        has_link: link.header.flags.contains(LinkFlags::Up | LinkFlags::LowerUp),
    }
}

fn mac_of(link: &LinkMessage) -> Option<[u8; 6]> {
    link.attributes.iter().find_map(|attribute| match attribute {
        LinkAttribute::Address(bytes) => bytes.as_slice().try_into().ok(),
        _ => None,
    })
}

pub(super) fn controller_of(link: &LinkMessage) -> Option<u32> {
    link.attributes.iter().find_map(|attribute| match attribute {
        LinkAttribute::Controller(index) => Some(*index),
        _ => None,
    })
}
