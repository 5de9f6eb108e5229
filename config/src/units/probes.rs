//! Checks a unit's `health_*` probes. Each key takes one probe or a list of them.

use std::fmt;
use std::net::{Ipv6Addr, SocketAddr};

use serde::de::DeserializeOwned;
use toml::Value;

use super::{COMMAND, Entry};
use crate::check::is_word;
use crate::{Health, SipTarget, SipTransport, raw, types};

const TCP: &str = "an IP address and a port, such as \"127.0.0.1:5060\"";
const HTTP: &str = "http://HOST:PORT/PATH without TLS, such as \"http://127.0.0.1:8080/health\"";
const SIP: &str = "udp, tcp or tls, a host and a port, such as \"udp:192.168.1.130:5060\"";

impl Entry<'_> {
    pub(super) fn probes(&self, raw: &mut raw::Unit) -> Vec<Health> {
        let commands = self
            .one_or_more("health_command", raw.health_command.take(), COMMAND)
            .into_iter();
        let commands = commands.map(|command| self.command("health_command", Some(command)));
        let mut probes: Vec<Health> = commands
            .filter(|command| !command.is_empty())
            .map(Health::Command)
            .collect();
        let mut add = |name, value, what, parse: fn(&str) -> Option<Health>| {
            let texts = self.one_or_more(name, value, what).into_iter();
            probes.extend(texts.filter_map(|text| self.string(name, Some(text), what, parse)));
        };
        add("health_tcp", raw.health_tcp.take(), TCP, tcp);
        add("health_http", raw.health_http.take(), HTTP, http);
        add("health_sip", raw.health_sip.take(), SIP, |text| {
            sip_target(text).map(Health::Sip)
        });
        probes
    }

    fn one_or_more<T: DeserializeOwned>(&self, name: &str, value: Option<Value>, what: &str) -> Vec<T> {
        let Some(value) = value else { return Vec::new() };
        let one = value.clone().try_into().map(|one| vec![one]);
        one.or_else(|_| value.clone().try_into()).unwrap_or_else(|_| {
            self.reject(name, &format!("{what}, or a list of these"), types::describe(&value));
            Vec::new()
        })
    }
}

fn tcp(text: &str) -> Option<Health> {
    let address = text.parse::<SocketAddr>().ok()?;
    (address.port() != 0).then_some(Health::Tcp(address))
}

fn http(url: &str) -> Option<Health> {
    let host = url.strip_prefix("http://")?.split(['/', '?']).next()?;
    // The port follows the closing bracket of an IPv6 address.
    let port = host.rsplit(']').next()?.split_once(':');
    let has_valid_port = port.is_none_or(|(_, port)| port.parse::<u16>().is_ok_and(|port| port > 0));
    (!host.is_empty() && has_valid_port && !url.contains(char::is_whitespace)).then(|| Health::Http(url.to_owned()))
}

fn sip_target(text: &str) -> Option<SipTarget> {
    let (transport, address) = text.split_once(':')?;
    let transport = match transport.to_ascii_lowercase().as_str() {
        "udp" => SipTransport::Udp,
        "tcp" => SipTransport::Tcp,
        "tls" => SipTransport::Tls,
        _ => return None,
    };
    let (host, port) = address.rsplit_once(':')?;
    let host = match host.strip_prefix('[').and_then(|host| host.strip_suffix(']')) {
        Some(address) => address.parse::<Ipv6Addr>().ok()?.to_string(),
        None => is_word(host, 253, |c| c.is_ascii_alphanumeric() || ".-".contains(c)).then(|| host.to_owned())?,
    };
    let port = port.parse().ok().filter(|port| *port != 0)?;
    Some(SipTarget { transport, host, port })
}

/// Writes the target as the configuration has it: `udp:HOST:PORT`.
impl fmt::Display for SipTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let transport = match self.transport {
            SipTransport::Udp => "udp",
            SipTransport::Tcp => "tcp",
            SipTransport::Tls => "tls",
        };
        if self.host.contains(':') {
            write!(f, "{transport}:[{}]:{}", self.host, self.port)
        } else {
            write!(f, "{transport}:{}:{}", self.host, self.port)
        }
    }
}
