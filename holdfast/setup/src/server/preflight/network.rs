//! Checks this node's address, its ports and the interface of the VIP.

use std::io;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::time::Duration;

use holdfast_config::{Vip, VipAddress, same_network};
use holdfast_system::interfaces::{self, Link};
use rustix::io::Errno;
use rustix::net::{AddressFamily, SocketType, sockopt};
use tokio::net::TcpSocket;

use super::{Daemon, Machine};

/// The timeout for a connection. It allows for one lost SYN packet.
const CONNECT_WITHIN: Duration = Duration::from_millis(2500);

impl Machine<'_> {
    pub(super) fn network(&mut self) {
        if self.daemon == Daemon::InOtherNamespace {
            return;
        }
        let config = self.config;
        let own = &config.cluster.nodes[config.this];
        let key = |name: &str| format!("cluster.nodes[{}].{name}", config.this);
        let mut ports = Vec::new();
        if self.review.is_valid("node") && !own.address.is_unspecified() {
            if !is_local(own.address) {
                let message = format!(
                    "expected an address of this machine; got {}, which no interface has. Configure the address, or \
                     check that this is node {}",
                    own.address, own.name
                );
                self.report(&key("address"), Err(message));
            }
            ports.extend([
                (key("replication_port"), own.replication()),
                (key("control_port"), own.control()),
            ]);
        }
        if let Some(listen) = self.review.monitoring().web.as_ref().map(|web| web.listen) {
            let is_vip = config.vip.as_ref().is_some_and(|vip| vip.has_address(listen.ip()));
            if !is_vip && !is_local(listen.ip()) {
                let message = format!(
                    "expected an address of this machine; got {}, which no interface has",
                    listen.ip()
                );
                self.report("web.listen", Err(message));
            }
            ports.push(("web.listen".to_owned(), listen));
        }
        for (key, address) in ports {
            if self.daemon == Daemon::Stopped && try_bind(address) == Err(Errno::ADDRINUSE) {
                let message =
                    format!("expected a free port; got {address}, which is in use. `ss -ltnp` names the process");
                self.report(&key, Err(message));
            }
        }
        if let Some((vip, interfaces)) = config
            .vip
            .as_ref()
            .filter(|_| !config.never_serves())
            .zip(interfaces::list().ok())
        {
            let key = if vip.interface.is_some() {
                "vip.interface"
            } else {
                "vip.address"
            };
            if vip.interface.is_some() || self.review.is_valid("vip.interface") {
                self.report(key, choose(vip, &interfaces).map(drop));
            }
            for address in &vip.additional {
                self.report("vip.additional_addresses", additional_interface(address, &interfaces));
            }
        }
    }
}

/// True if a socket of this machine can be bound to the address.
pub fn is_local(address: IpAddr) -> bool {
    !matches!(
        try_bind(SocketAddr::new(address, 0)),
        Err(Errno::ADDRNOTAVAIL | Errno::AFNOSUPPORT)
    )
}

/// Tests whether the address can be bound. The socket does not listen, so it cannot keep a daemon that starts at the
/// same moment from binding the port.
fn try_bind(address: SocketAddr) -> Result<(), Errno> {
    let family = if address.is_ipv4() {
        AddressFamily::INET
    } else {
        AddressFamily::INET6
    };
    let socket = rustix::net::socket(family, SocketType::STREAM, None)?;
    sockopt::set_socket_reuseaddr(&socket, true)?;
    rustix::net::bind(&socket, &address)
}

/// Opens a TCP connection from this node's static address, and closes it again.
pub async fn connect(from: IpAddr, to: SocketAddr) -> io::Result<()> {
    let socket = if from.is_ipv4() {
        TcpSocket::new_v4()
    } else {
        TcpSocket::new_v6()
    }?;
    socket.bind(SocketAddr::new(from, 0))?;
    match tokio::time::timeout(CONNECT_WITHIN, socket.connect(to)).await {
        Ok(connected) => connected.map(drop),
        Err(_) => Err(io::Error::new(
            io::ErrorKind::TimedOut,
            "no answer, so the packets are dropped",
        )),
    }
}

/// Returns the shortest time in which one of a few connections is accepted or refused.
pub async fn round_trip(from: IpAddr, to: SocketAddr) -> Option<Duration> {
    let mut shortest = Duration::MAX;
    for _ in 0..5 {
        let began = tokio::time::Instant::now();
        if connect(from, to)
            .await
            .is_err_and(|it| it.kind() != io::ErrorKind::ConnectionRefused)
        {
            return None;
        }
        shortest = shortest.min(began.elapsed());
    }
    Some(shortest)
}

/// The MTU of the kernel's route between two addresses. Nothing is sent.
pub fn route_mtu(from: IpAddr, to: IpAddr) -> io::Result<u32> {
    let socket = UdpSocket::bind((from, 0))?;
    socket.connect((to, holdfast_config::defaults::CONTROL_PORT))?;
    Ok(if from.is_ipv4() {
        sockopt::ip_mtu(&socket)
    } else {
        sockopt::ipv6_mtu(&socket)
    }?)
}

/// Checks that vip-agent would find an interface for an additional address.
fn additional_interface(address: &VipAddress, interfaces: &[Link]) -> Result<(), String> {
    let vip = Vip {
        interface: address.interface.clone(),
        ..Vip::new(address.address, address.prefix)
    };
    choose(&vip, interfaces).map(drop).map_err(|error| match address.interface {
        Some(_) => error,
        None => format!(
            "expected a network in which this machine has a static address; got {address}. Name its interface, as in \
             \"{address} dev eth1\""
        ),
    })
}

/// Returns the name of the interface on which vip-agent would add the VIP.
pub(crate) fn find_vip_interface(vip: &Vip) -> Result<String, String> {
    let links = interfaces::list().map_err(|error| format!("cannot list the network interfaces: {error}"))?;
    Ok(choose(vip, &links)?.name.clone())
}

pub(crate) fn choose<'a>(vip: &Vip, links: &'a [Link]) -> Result<&'a Link, String> {
    if vip.interface.is_none() && holdfast_config::is_routed(vip.address, vip.prefix) {
        let link = links
            .iter()
            .find(|it| it.has_default_route[usize::from(vip.address.is_ipv6())]);
        return link.ok_or_else(|| {
            format!(
                "expected a default route for the routed VIP {}; got none. Add one, or set vip.interface",
                vip.address
            )
        });
    }
    let is_neighbour = |address| address != vip.address && same_network(vip.address, vip.prefix, address);
    match (
        interfaces::choose(links, vip.interface.as_deref(), is_neighbour),
        &vip.interface,
    ) {
        (Some(carrier), _) => Ok(carrier.link),
        (None, Some(name)) => {
            let names = Vec::from_iter(links.iter().map(|link| link.name.as_str())).join(", ");
            Err(format!("expected an interface of this machine ({names}); got {name:?}"))
        }
        (None, None) => Err(format!(
            "expected an interface with a static address in the network of {}/{}; got none. Configure one, or set \
             vip.interface",
            vip.address, vip.prefix
        )),
    }
}

/// Returns the first interface that has this address.
pub(crate) fn interface_with(address: IpAddr) -> io::Result<Option<Link>> {
    Ok(interfaces::list()?
        .into_iter()
        .find(|link| link.addresses.contains(&address)))
}

/// Returns each address of this machine with its prefix length, or none if the interfaces cannot be listed.
pub(crate) fn networks() -> impl Iterator<Item = (IpAddr, u8)> {
    let links = interfaces::list().unwrap_or_default().into_iter();
    links.flat_map(|link| link.addresses.into_iter().zip(link.prefixes))
}
