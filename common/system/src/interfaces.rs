//! Chooses the VIP's interface: the configured one, or the one with a static address in the VIP's network. If that is a
//! port of a bridge or bond, the VIP belongs on the bridge or bond, because a port passes all that it receives to them.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::Duration;

use futures::{Stream, StreamExt as _, TryStreamExt as _};
use rtnetlink::packet_route::AddressFamily;
use rtnetlink::packet_route::address::{AddressAttribute, AddressMessage};
use rtnetlink::packet_route::link::{InfoKind, InfoPortKind, LinkAttribute, LinkFlags, LinkInfo, LinkMessage, Prop};
use rtnetlink::packet_route::route::{RouteAttribute, RouteMessage};
use rtnetlink::proto::NetlinkProtoError;

/// A bond in a bridge needs two steps. The limit only guards against a list that changed while it was read.
const CONTROLLERS_MAX: usize = 4;
const ANSWER_WITHIN: Duration = Duration::from_secs(5);

/// A network interface, as the kernel lists it.
#[derive(Clone, Debug, Default)]
pub struct Link {
    pub index: u32,
    pub name: String,
    pub alternative_names: Vec<String>,
    /// The bridge or bond of which this is a port.
    pub controller: Option<u32>,
    pub is_bridge_port: bool,
    pub is_bridge: bool,
    /// It is a veth or tap interface, such as those that lead to containers and virtual machines.
    pub is_virtual: bool,
    /// The MAC address of a network card, or of a container's veth interface. Other kinds of interface have `None`.
    pub mac_address: Option<[u8; 6]>,
    /// It is up and has a carrier.
    pub has_link: bool,
    pub addresses: Vec<IpAddr>,
    /// The prefix length of each of `addresses`.
    pub prefixes: Vec<u8>,
    /// Whether the default route of IPv4, and that of IPv6, leaves by it. Only `list` sets this.
    pub has_default_route: [bool; 2],
}

impl Link {
    pub fn of(message: &LinkMessage, addresses: &[AddressMessage]) -> Self {
        let own = addresses.iter().filter(|it| it.header.index == message.header.index);
        let (addresses, prefixes) = own
            .filter_map(|it| Some((address_of(it)?, it.header.prefix_len)))
            .unzip();
        let mut link = Self {
            index: message.header.index,
            has_link: message.header.flags.contains(LinkFlags::Up | LinkFlags::LowerUp),
            addresses,
            prefixes,
            ..Self::default()
        };
        let mut is_in_vrf = false;
        let mut is_card = !message.header.flags.contains(LinkFlags::Loopback);
        for attribute in &message.attributes {
            match attribute {
                LinkAttribute::IfName(name) => link.name.clone_from(name),
                // A bond changes the address of its ports, so the permanent one wins.
                LinkAttribute::PermHwaddr(address) => link.mac_address = address[..].try_into().ok(),
                LinkAttribute::Address(address) => link.mac_address = link.mac_address.or(address[..].try_into().ok()),
                LinkAttribute::Controller(index) => link.controller = Some(*index),
                LinkAttribute::PropList(properties) => {
                    link.alternative_names
                        .extend(properties.iter().filter_map(|it| match it {
                            Prop::AltIfName(name) => Some(name.clone()),
                            _ => None,
                        }));
                }
                LinkAttribute::LinkInfo(infos) => {
                    is_in_vrf = infos.contains(&LinkInfo::PortKind(InfoPortKind::Vrf));
                    is_card =
                        (infos.iter()).all(|info| !matches!(info, LinkInfo::Kind(kind) if *kind != InfoKind::Veth));
                    link.is_bridge_port = infos.contains(&LinkInfo::PortKind(InfoPortKind::Bridge));
                    link.is_bridge = infos.contains(&LinkInfo::Kind(InfoKind::Bridge));
                    link.is_virtual = infos.contains(&LinkInfo::Kind(InfoKind::Veth))
                        || infos.contains(&LinkInfo::Kind(InfoKind::Tun));
                }
                _ => {}
            }
        }
        link.controller = link.controller.filter(|_| !is_in_vrf);
        link.mac_address = link.mac_address.filter(|_| is_card);
        link
    }
}

/// Returns the local address. On a point-to-point link, the attribute `Address` is that of the peer.
pub fn address_of(message: &AddressMessage) -> Option<IpAddr> {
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

/// Returns the interface of the default route, on which a routed VIP belongs.
///
/// A list of the routes can be huge, so this asks the kernel for its route to a root name server, which no site has and no
/// blocklist names. Nothing is sent.
pub async fn default_route(handle: &rtnetlink::Handle, is_ipv6: bool) -> Result<Option<u32>, rtnetlink::Error> {
    let (family, prefix, host): (_, _, IpAddr) = match is_ipv6 {
        true => (
            AddressFamily::Inet6,
            128,
            Ipv6Addr::new(0x2001, 0x7fd, 0, 0, 0, 0, 0, 1).into(),
        ),
        false => (AddressFamily::Inet, 32, Ipv4Addr::new(193, 0, 14, 129).into()),
    };
    let mut question = RouteMessage::default();
    question.header.address_family = family;
    question.header.destination_prefix_length = prefix;
    question.attributes.push(RouteAttribute::Destination(host.into()));
    let routes: Vec<_> = match handle.route().lookup(question)?.execute().try_collect().await {
        Err(rtnetlink::Error::NetlinkError(_)) => return Ok(None),
        routes => routes?,
    };
    Ok(routes.iter().flat_map(|it| &it.attributes).find_map(|it| match it {
        RouteAttribute::Oif(index) => Some(*index),
        _ => None,
    }))
}

/// Collects the answers to a dump request, without those of a form that the library does not know. It repeats a dump that
/// a change has interrupted, so the caller must set a deadline.
pub async fn whole_dump<T, S>(request: impl Fn() -> S) -> Result<Vec<T>, rtnetlink::Error>
where
    S: Stream<Item = Result<T, rtnetlink::Error>>,
{
    use rtnetlink::Error::{IncompleteDump, NetlinkError, NetlinkProtoError as Protocol};
    loop {
        let known = request().filter(|answer| {
            std::future::ready(!matches!(
                answer,
                Err(Protocol(NetlinkProtoError::MalformedMessage { .. }))
            ))
        });
        match known.try_collect().await {
            Err(IncompleteDump) => {}
            // The kernel is still sending the rest of an earlier dump.
            Err(NetlinkError(refusal)) if refusal.to_io().kind() == io::ErrorKind::ResourceBusy => {}
            outcome => return outcome,
        }
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

/// Lists the interfaces. It has a thread of its own, so that it also works inside a runtime.
pub fn list() -> io::Result<Vec<Link>> {
    let ask = async {
        let (connection, handle, _) = rtnetlink::new_connection()?;
        tokio::spawn(connection);
        let links = whole_dump(|| handle.link().dump().execute())
            .await
            .map_err(io::Error::other)?;
        let addresses = whole_dump(|| handle.address().dump().execute())
            .await
            .map_err(io::Error::other)?;
        let defaults = futures::future::try_join(default_route(&handle, false), default_route(&handle, true));
        let defaults: [_; 2] = defaults.await.map_err(io::Error::other)?.into();
        let convert = |link: &LinkMessage| Link {
            has_default_route: defaults.map(|it| it == Some(link.header.index)),
            ..Link::of(link, &addresses)
        };
        Ok(links.iter().map(convert).collect())
    };
    let run = || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(async { tokio::time::timeout(ANSWER_WITHIN, ask).await? })
    };
    let joined = std::thread::scope(|scope| scope.spawn(run).join());
    joined.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// Returns the MAC address of the first network card. A clone of a virtual machine has a new one.
pub fn first_mac_address(links: &[Link]) -> Option<String> {
    let cards = links.iter().filter(|link| link.mac_address.is_some());
    let first = cards.min_by_key(|link| (link.is_virtual, &link.name))?;
    Some(first.mac_address?.map(|byte| format!("{byte:02x}")).join(":"))
}

/// The interface that carries the addresses of a link: the link itself, or its bridge or bond.
pub struct Carrier<'a> {
    pub link: &'a Link,
    /// The ports through which it was found.
    pub ports: Vec<u32>,
    pub has_link: bool,
}

pub fn carrier_of(links: &[Link], index: u32) -> Option<Carrier<'_>> {
    let find = |index| links.iter().find(|link| link.index == index);
    let (mut link, mut ports) = (find(index)?, Vec::new());
    // A bridge keeps its carrier as long as any port has one, such as that of a container.
    let port_has_link = link.has_link || !link.is_bridge_port;
    while let Some(controller) = link.controller.and_then(find)
        && ports.len() < CONTROLLERS_MAX
    {
        ports.push(link.index);
        link = controller;
    }
    let has_link = link.has_link && port_has_link;
    Some(Carrier { link, ports, has_link })
}

/// Returns the VIP's interface. Without a `name`, it is one with an address for which `is_neighbour` is true, and of
/// several such, one that has a carrier.
pub fn choose<'a>(links: &'a [Link], name: Option<&str>, is_neighbour: impl Fn(IpAddr) -> bool) -> Option<Carrier<'a>> {
    let is_meant = |link: &&Link| match name {
        Some(name) => link.name == name || link.alternative_names.iter().any(|it| it == name),
        None => link.addresses.iter().copied().any(&is_neighbour),
    };
    let carriers = links.iter().filter(is_meant);
    carriers
        .filter_map(|link| carrier_of(links, link.index))
        .min_by_key(|carrier| !carrier.has_link)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_interrupted_dump_is_repeated() {
        let attempts = parking_lot::Mutex::new(vec![
            vec![Ok(1), Ok(2)],
            vec![Ok(1), Err(rtnetlink::Error::IncompleteDump)],
        ]);
        let whole = whole_dump(|| futures::stream::iter(attempts.lock().pop().unwrap())).await;
        assert_eq!(whole.unwrap(), [1, 2]);
    }

    #[test]
    fn a_server_is_known_by_its_first_card_and_not_by_the_interfaces_of_its_containers() {
        let link = |name: &str, is_virtual, last: Option<u8>| Link {
            name: name.to_owned(),
            is_virtual,
            mac_address: last.map(|last| [2, 0, 0, 0, 0, last]),
            ..Link::default()
        };
        let links = [
            link("bond0", false, None),
            link("cali1", true, Some(1)),
            link("ens4", false, Some(2)),
            link("ens3", false, Some(0xab)),
        ];
        assert_eq!(first_mac_address(&links).unwrap(), "02:00:00:00:00:ab");
        assert_eq!(first_mac_address(&links[..2]).unwrap(), "02:00:00:00:00:01");
        assert_eq!(first_mac_address(&links[..1]), None);
    }

    #[test]
    fn the_vip_belongs_on_the_bridge_of_a_port_and_on_an_interface_with_a_carrier() {
        let link = |index, name: &str, has_link| Link {
            index,
            name: name.to_owned(),
            has_link,
            addresses: vec![[10, 0, 0, 1].into()],
            ..Link::default()
        };
        let mut links = [link(1, "eth0", false), link(2, "eth1", true), link(3, "br0", true)];
        (links[1].controller, links[1].alternative_names) = (Some(3), vec!["enp2s0".to_owned()]);
        links[2].addresses.clear();
        let chosen = |name| choose(&links, name, |_| true).map(|it| it.link.name.as_str());
        assert_eq!(
            [None, Some("eth0"), Some("enp2s0"), Some("eth9")].map(chosen),
            [Some("br0"), Some("eth0"), Some("br0"), None]
        );
    }
}
