//! Released items that the product no longer calls.

use holdfast_config::Vip;
use holdfast_system::interfaces::Link;

use crate::preflight::network::{Interface, choose};

/// Returns the interface on which vip-agent would add the VIP, as far as this list shows. It has no bridges or bonds.
pub fn vip_interface<'a>(vip: &Vip, interfaces: &'a [Interface]) -> Result<&'a Interface, String> {
    let link = |(index, it): (u32, &Interface)| Link {
        index,
        name: it.name.clone(),
        has_link: it.has_link,
        addresses: it.addresses.clone(),
        ..Link::default()
    };
    let links = Vec::from_iter((0..).zip(interfaces).map(link));
    Ok(&interfaces[choose(vip, &links)?.index as usize])
}
