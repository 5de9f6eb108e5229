//! Parses the addresses on the command line. A host name is resolved here, once, and only its address is stored.

use std::net::{IpAddr, SocketAddr, ToSocketAddrs as _};

use holdfast_cluster::error::{Error, Result};
use holdfast_config::{Node, Priorities};

/// Parses all `--node` arguments. Host names resolve to IPv4, unless another node has an IPv6 address.
pub(crate) fn nodes(texts: &[String]) -> Result<Vec<Node>> {
    let is_ipv6 = |text: &String| text.matches(':').count() > 1;
    let prefers_ipv6 = texts.iter().any(is_ipv6);
    let nodes = texts.iter().map(|text| node(text, prefers_ipv6));
    let nodes = nodes.collect::<Result<Vec<Node>>>()?;
    // Refuse a mix of loopback and other addresses. It arises because Debian maps a machine's own name to 127.0.1.1.
    if let Some(loopback) = nodes.iter().find(|node| node.address.is_loopback())
        && nodes.iter().any(|node| !node.address.is_loopback())
    {
        let got = format!(
            "the loopback address {}, which may come from /etc/hosts",
            loopback.address
        );
        return Err(expected(
            &format!("--node {}", loopback.name),
            "an address that the other nodes can reach",
            &got,
        ));
    }
    Ok(nodes)
}

/// Parses one node, such as `n1=10.0.0.131`, `n1=10.0.0.131:7500`, `n1=fd00::1`, `n1=[fd00::1]:7500` or
/// `n1=pbx1.example.com`.
fn node(text: &str, prefers_ipv6: bool) -> Result<Node> {
    let wrong = || {
        expected(
            "--node",
            "NAME=ADDRESS or NAME=ADDRESS:PORT, such as n1=10.0.0.131",
            &format!("{text:?}"),
        )
    };
    let (name, endpoint) = text.split_once('=').ok_or_else(wrong)?;
    let (address, port) = address_and_port("--node", endpoint, prefers_ipv6)?.ok_or_else(wrong)?;
    let node = Node::new(name.trim(), address);
    Ok(port.map_or(node.clone(), |port| Node {
        replication_port: port,
        control_port: port + 1,
        ..node
    }))
}

/// Parses `HOST` or `HOST:PORT`. The port must be below 65535, because the next one is the control port. Returns `None`
/// if the text has neither form.
pub(crate) fn address_and_port(flag: &str, text: &str, prefers_ipv6: bool) -> Result<Option<(IpAddr, Option<u16>)>> {
    let text = text.trim();
    let (host, port) = match text.rsplit_once(':') {
        Some((host, port)) if host.ends_with(']') || !host.contains(':') => match port.parse() {
            Ok(port) if (1..u16::MAX).contains(&port) => (host, Some(port)),
            _ => return Ok(None),
        },
        _ => (text, None),
    };
    Ok(address(flag, host, prefers_ipv6)?.map(|address| (address, port)))
}

/// Parses a VIP with its prefix length, such as `10.0.0.130/24` or `pbx.example.com/24`.
pub(crate) fn vip(text: &str, prefers_ipv6: bool) -> Result<(IpAddr, u8)> {
    let wrong = || expected("--vip", "ADDRESS/PREFIX, such as 10.0.0.130/24", &format!("{text:?}"));
    let (host, prefix) = text.trim().split_once('/').ok_or_else(wrong)?;
    let prefix = prefix.parse().map_err(|_| wrong())?;
    Ok((address("--vip", host, prefers_ipv6)?.ok_or_else(wrong)?, prefix))
}

/// Does what `vip` does. If the prefix is missing, it is that of this server's network with the address.
pub(crate) fn vip_here(text: &str, prefers_ipv6: bool) -> Result<(IpAddr, u8)> {
    if let Ok(address) = text.trim().parse::<IpAddr>()
        && let Some(prefix) = super::addresses::prefix_of(address)
    {
        return Ok((address, prefix));
    }
    vip(text, prefers_ipv6)
}

/// Parses an IP address, or resolves a host name that has exactly one. Returns `None` if the text is neither. `flag` is
/// the option that an error names.
fn address(flag: &str, host: &str, prefers_ipv6: bool) -> Result<Option<IpAddr>> {
    if let Ok(address) = host.trim_start_matches('[').trim_end_matches(']').parse() {
        return Ok(Some(address));
    }
    // The resolver would read a mistyped address such as 10.0.0 as 10.0.0.0.
    let is_name = host.chars().all(|c| c.is_ascii_alphanumeric() || "-._".contains(c))
        && host.contains(|c: char| c.is_ascii_alphabetic());
    if !is_name {
        return Ok(None);
    }
    let wrong = |got: String| {
        expected(
            flag,
            "an IP address such as 10.0.0.131, or a host name with one address",
            &got,
        )
    };
    let found = (host, 0).to_socket_addrs();
    let found = found.map_err(|error| wrong(format!("{host:?}, which cannot be resolved ({error})")))?;
    match choose(found.collect(), prefers_ipv6)[..] {
        [address] => Ok(Some(address)),
        ref several => Err(wrong(format!("{host:?}, which has the addresses {several:?}"))),
    }
}

/// Returns the distinct addresses of the preferred family, or else those of the other one.
fn choose(found: Vec<SocketAddr>, prefers_ipv6: bool) -> Vec<IpAddr> {
    let mut addresses: Vec<IpAddr> = found.into_iter().map(|found| found.ip()).collect();
    if addresses.iter().any(|address| address.is_ipv6() == prefers_ipv6) {
        addresses.retain(|address| address.is_ipv6() == prefers_ipv6);
    }
    addresses.sort();
    addresses.dedup();
    addresses
}

pub(crate) fn expected(flag: &str, what: &str, got: &str) -> Error {
    Error::Plan {
        key: flag.to_owned(),
        problem: format!("expected {what}"),
        right: format!("got {got}"),
    }
}

/// Parses the options `--priority NAME=N`. The configuration's own checks limit the values.
pub(crate) fn priorities(options: &[String], nodes: &[Node]) -> Result<Priorities> {
    let mut priorities = Priorities::default();
    for text in options {
        let parsed = text.split_once('=').and_then(|(name, number)| {
            Some((
                nodes.iter().take(3).position(|node| node.name == name)?,
                number.parse().ok()?,
            ))
        });
        let (index, priority) = parsed.ok_or_else(|| Error::Argument {
            text: text.clone(),
            right: "--priority: expected the name of one of the nodes and a number, such as n3=0",
        })?;
        priorities.of_nodes[index] = priority;
    }
    Ok(priorities)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_node() {
        assert_eq!(
            node("n1=10.0.0.131", false).unwrap(),
            Node::new("n1", "10.0.0.131".parse().unwrap())
        );
        let six = node("n2=[fd00::1]:7500", false).unwrap();
        assert_eq!(
            (six.address, six.replication_port, six.control_port),
            ("fd00::1".parse().unwrap(), 7500, 7501)
        );
        assert_eq!(node("n2=fd00::1", false).unwrap().replication_port, 7400);
        for bad in [
            "n1",
            "n1=",
            "n1=no host",
            "n1=10.0.0",
            "n1=10.0.0.1:65535",
            "n1=10.0.0.1:x",
        ] {
            assert!(node(bad, false).is_err(), "{bad}");
        }
    }

    #[test]
    fn a_host_name_becomes_one_address() {
        let named = node("n1=localhost:7500", false).unwrap();
        assert_eq!(
            (named.address.to_string().as_str(), named.control_port),
            ("127.0.0.1", 7501)
        );
        let found = || {
            ["[fd00::1]:0", "10.0.0.1:0", "10.0.0.1:0"]
                .map(|text| text.parse().unwrap())
                .to_vec()
        };
        assert_eq!(choose(found(), false), [IpAddr::from([10, 0, 0, 1])]);
        assert_eq!(choose(found(), true), ["fd00::1".parse::<IpAddr>().unwrap()]);
        let refused = nodes(&["n1=localhost".into(), "n2=10.0.0.2".into()])
            .unwrap_err()
            .to_string();
        assert!(refused.contains("loopback address 127.0.0.1"), "{refused}");
    }

    #[test]
    fn vips() {
        assert_eq!(
            vip("10.0.0.130/24", false).unwrap(),
            ("10.0.0.130".parse().unwrap(), 24)
        );
        for bad in ["10.0.0.130", "10.0.0.130/x", "10.0.0/24"] {
            assert!(vip(bad, false).is_err(), "{bad}");
        }
    }
}
