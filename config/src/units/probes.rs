//! Checks a unit's `health_*` probes. Each key takes one probe or a list of them.

use std::fmt;
use std::net::{Ipv6Addr, SocketAddr};

use toml::Value;

use super::Entry;
use crate::check::is_word;
use crate::error::ConfigError;
use crate::{Health, SipTarget, SipTransport, raw};

impl Entry<'_> {
    pub(super) fn probes(&self, raw: &mut raw::Unit) -> Result<Vec<Health>, ConfigError> {
        let mut probes = Vec::new();
        for command in self.commands(raw.health_command.take())? {
            probes.push(Health::Command(self.command("health_command", command)?));
        }
        for address in self.strings("health_tcp", raw.health_tcp.take())? {
            probes.push(self.tcp(&address)?);
        }
        for url in self.strings("health_http", raw.health_http.take())? {
            probes.push(self.http(url)?);
        }
        for target in self.strings("health_sip", raw.health_sip.take())? {
            probes.push(self.sip(&target)?);
        }
        Ok(probes)
    }

    fn commands(&self, value: Option<Value>) -> Result<Vec<Vec<String>>, ConfigError> {
        let Some(value) = value else { return Ok(Vec::new()) };
        let one = value.clone().try_into().map(|command| vec![command]);
        one.or_else(|_| value.clone().try_into()).map_err(|_| {
            let right =
                "a program and its arguments, such as [\"/usr/bin/pg_isready\", \"-q\"], or a list of such lists";
            self.wrong("health_command", format!("{value} is not a command"), right)
        })
    }

    fn strings(&self, name: &str, value: Option<Value>) -> Result<Vec<String>, ConfigError> {
        match value {
            None => Ok(Vec::new()),
            Some(Value::String(one)) => Ok(vec![one]),
            Some(other) => other.clone().try_into().map_err(|_| {
                let right = "a string in quotes, or a list of strings";
                self.wrong(name, format!("{other} is not a string"), right)
            }),
        }
    }

    fn tcp(&self, text: &str) -> Result<Health, ConfigError> {
        let address = text.parse::<SocketAddr>().ok().filter(|address| address.port() != 0);
        let right = "an IP address and a port, such as \"127.0.0.1:5432\"";
        address
            .map(Health::Tcp)
            .ok_or_else(|| self.wrong("health_tcp", format!("{text:?} can't be reached"), right))
    }

    fn http(&self, url: String) -> Result<Health, ConfigError> {
        let right = "http://HOST:PORT/PATH; https isn't supported, for the probe stays on this machine";
        let host = url
            .strip_prefix("http://")
            .and_then(|rest| rest.split(['/', '?']).next());
        // The port follows the closing bracket of an IPv6 address.
        let port = host.and_then(|host| host.rsplit(']').next()?.split_once(':'));
        let has_port = port.is_none_or(|(_, port)| port.parse::<u16>().is_ok_and(|port| port > 0));
        if host.is_none_or(str::is_empty) || !has_port || url.contains(char::is_whitespace) {
            return Err(self.wrong("health_http", format!("{url:?} can't be asked"), right));
        }
        Ok(Health::Http(url))
    }

    fn sip(&self, text: &str) -> Result<Health, ConfigError> {
        let right = "udp, tcp or tls, a host and a port, such as \"udp:192.168.1.130:5060\"";
        sip_target(text)
            .map(Health::Sip)
            .ok_or_else(|| self.wrong("health_sip", format!("{text:?} is not a SIP address"), right))
    }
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
