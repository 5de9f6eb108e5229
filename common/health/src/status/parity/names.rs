//! Compares how two servers resolve host names, as far as callers would notice.

use std::collections::BTreeMap;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use super::settings::{Difference, Server};
use crate::status::words;

/// The settings travel with each status, so a longer /etc/hosts is cut.
const HOSTS_MAX: usize = 200;
const NAMED_MAX: usize = 5;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Names {
    /// The first address of each name in /etc/hosts, without the names of the nodes.
    hosts: BTreeMap<String, IpAddr>,
    servers: Vec<IpAddr>,
}

fn words_of(line: &str) -> impl Iterator<Item = &str> {
    line.split('#').next().unwrap_or_default().split_whitespace()
}

/// Returns true for a name server that may know the site's internal names.
fn is_internal(server: &IpAddr) -> bool {
    match server {
        IpAddr::V4(server) => server.is_private() || server.is_loopback() || server.is_link_local(),
        IpAddr::V6(server) => server.is_unique_local() || server.is_loopback() || server.is_unicast_link_local(),
    }
}

impl Names {
    /// Parses /etc/hosts and resolv.conf. `nodes` has the nodes' addresses.
    pub fn parse(hosts: &str, resolver: &str, nodes: &[IpAddr]) -> Self {
        let mut found = Self::default();
        for line in hosts.lines() {
            let mut words = words_of(line);
            let Some(Ok(address)) = words.next().map(str::parse::<IpAddr>) else {
                continue;
            };
            // Each server gives its own names a loopback address, and a block list uses the unspecified one.
            let is_remote = !(address.is_loopback() || address.is_unspecified() || address.is_multicast());
            for name in words.filter(|name| is_remote && !nodes.contains(&address) && !name.starts_with("ip6-")) {
                if found.hosts.len() < HOSTS_MAX {
                    found.hosts.entry(name.to_lowercase()).or_insert(address);
                }
            }
        }
        for line in resolver.lines() {
            if let ["nameserver", address, ..] = Vec::from_iter(words_of(line))[..] {
                found
                    .servers
                    .extend(address.split('%').next().unwrap_or_default().parse::<IpAddr>());
            }
        }
        found
    }
}

impl Server<'_> {
    pub(super) fn other_hosts(self, reference: Server<'_>) -> Option<Difference> {
        let own = &self.settings.names.as_ref()?.hosts;
        let theirs = &reference.settings.names.as_ref()?.hosts;
        let lacking = theirs.iter().filter(|(name, address)| own.get(*name) != Some(address));
        let lines: Vec<String> = lacking.map(|(name, address)| format!("{address} {name}")).collect();
        let shown = words::list(&lines[..lines.len().min(NAMED_MAX)]);
        (!lines.is_empty()).then(|| Difference {
            key: format!("hosts {} {}", self.name, lines.join(" ")),
            what: format!("its /etc/hosts lacks {shown}, which that of {} has", reference.name),
            advice: format!("Copy those lines of /etc/hosts to {}.", self.name),
        })
    }

    /// Each location may have its own name servers, so only their absence counts.
    pub(super) fn worse_name_servers(self, reference: Server<'_>) -> Option<Difference> {
        let own = &self.settings.names.as_ref()?.servers;
        let theirs = &reference.settings.names.as_ref()?.servers;
        let lacking = if own.is_empty() && !theirs.is_empty() {
            "no name server"
        } else if theirs.iter().any(is_internal) && !own.iter().any(is_internal) {
            "only public name servers"
        } else {
            return None;
        };
        let theirs = words::list(&Vec::from_iter(theirs.iter().map(IpAddr::to_string)));
        Some(Difference {
            key: format!("name-servers {} {lacking}", self.name),
            what: format!("it has {lacking}, but {} asks {theirs}", reference.name),
            advice: format!("Give {} name servers that know the same names.", self.name),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::super::Settings;
    use super::*;

    fn differences(own: (&str, &str), theirs: (&str, &str)) -> Vec<String> {
        let [own, theirs] = [own, theirs].map(|(hosts, resolver)| Settings {
            names: Some(Names::parse(hosts, resolver, &[[10, 0, 0, 1].into()])),
            ..Settings::default()
        });
        let [own, theirs] = [("n2", &own), ("n1", &theirs)].map(|(name, settings)| Server { name, settings });
        own.differences(theirs).into_iter().map(|found| found.what).collect()
    }

    #[test]
    fn only_the_names_of_other_hosts_count() {
        let theirs = "127.0.1.1 n1\n10.0.0.1 n1.site\nfe00::0 ip6-localnet\n0.0.0.0 ads\n10.9.0.1\tTrunk # old\r\n";
        assert!(differences(("10.9.0.1 trunk backup", ""), (theirs, "")).is_empty());
        for own in ["", "10.9.0.2 trunk"] {
            let expected = ["its /etc/hosts lacks 10.9.0.1 trunk, which that of n1 has"];
            assert_eq!(differences((own, ""), (theirs, "")), expected);
        }
    }

    #[test]
    fn other_name_servers_count_only_if_they_know_less() {
        for (own, theirs, count) in [
            ("nameserver 10.2.0.1", "nameserver 10.1.0.1", 0),
            ("nameserver 192.0.2.1", "nameserver 198.51.100.1", 0),
            ("nameserver 192.0.2.1", "nameserver 10.1.0.1", 1),
            ("# nameserver 10.1.0.1", "nameserver 192.0.2.1", 1),
            ("", "", 0),
        ] {
            assert_eq!(differences(("", own), ("", theirs)).len(), count, "{own}");
        }
    }
}
