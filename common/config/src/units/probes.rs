//! Checks a unit's `health_*` probes. Each key takes one probe or a list of them.

use std::fmt;
use std::net::{Ipv6Addr, SocketAddr};

use serde::Deserialize;
use serde::de::DeserializeOwned;
use toml::Value;

use super::{COMMAND, Entry};
use crate::check::is_word;
use crate::{Health, Probe, SipTarget, SipTransport, raw, types};

const TCP: &str = "an IP address and a port, such as \"127.0.0.1:5060\"";
const HTTP: &str = "http://HOST:PORT/PATH without TLS, such as \"http://127.0.0.1:8080/health\"";
const SIP: &str = "udp, tcp or tls, a host and a port, such as \"udp:192.168.1.130:5060\"";
const CANCEL: &str = ";method=CANCEL";

/// A probe as it is written in the file.
#[derive(Deserialize)]
#[serde(untagged, deny_unknown_fields)]
enum Written<T> {
    OfUnit(T),
    OfService { service: String, target: T },
}

impl Entry<'_> {
    pub(super) fn probes(&self, raw: &mut raw::Unit, has_services: bool) -> Vec<Probe> {
        let mut probes = Vec::new();
        for (command, service) in self.targets("health_command", raw.health_command.take(), COMMAND, has_services) {
            let command = self.command("health_command", Some(command));
            if !command.is_empty() {
                let health = Health::Command(command);
                probes.push(Probe { health, service });
            }
        }
        let mut add = |name, value, what, parse: fn(&str) -> Option<Health>| {
            for (text, service) in self.targets(name, value, what, has_services) {
                let health = self.string(name, Some(text), what, parse);
                probes.extend(health.map(|health| Probe { health, service }));
            }
        };
        add("health_tcp", raw.health_tcp.take(), TCP, tcp);
        add("health_http", raw.health_http.take(), HTTP, http);
        add("health_sip", raw.health_sip.take(), SIP, |text| {
            sip_target(text).map(Health::Sip)
        });
        probes
    }

    fn targets<T: DeserializeOwned>(
        &self,
        name: &str,
        value: Option<Value>,
        what: &str,
        has_services: bool,
    ) -> Vec<(T, Option<String>)> {
        let table = if has_services {
            ", or { service = \"NAME\", target = ... }"
        } else {
            ""
        };
        let split = |written| match written {
            Written::OfUnit(target) => (target, None),
            Written::OfService { service, target } => {
                if !has_services {
                    self.reject(
                        name,
                        "no `service`, because only a compose unit has services",
                        format!("{service:?}"),
                    );
                }
                (target, Some(service))
            }
        };
        self.one_or_more(name, value, &format!("{what}{table}"))
            .into_iter()
            .map(split)
            .collect()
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

pub(crate) fn sip_target(text: &str) -> Option<SipTarget> {
    let (text, sends_cancel) = text.strip_suffix(CANCEL).map_or((text, false), |rest| (rest, true));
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
    Some(SipTarget {
        transport,
        host,
        port,
        sends_cancel,
    })
}

/// Writes the target as the configuration has it: `udp:HOST:PORT`.
impl fmt::Display for SipTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let transport = match self.transport {
            SipTransport::Udp => "udp",
            SipTransport::Tcp => "tcp",
            SipTransport::Tls => "tls",
        };
        let method = if self.sends_cancel { CANCEL } else { "" };
        if self.host.contains(':') {
            write!(f, "{transport}:[{}]:{}{method}", self.host, self.port)
        } else {
            write!(f, "{transport}:{}:{}{method}", self.host, self.port)
        }
    }
}
