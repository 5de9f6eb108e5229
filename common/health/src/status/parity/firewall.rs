//! Compares what two servers' firewalls do with the PBX's ports.
//!
//! It reads the rules in the kernel, as `nft list ruleset` and `iptables-save` print them, so it does not matter which
//! tool has made them. It does not follow the order of the rules or their chains. A port counts as closed if a rule
//! refuses it to everybody, or if the firewall refuses by default and no rule opens it to the same sources.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::settings::{Difference, Server};
use crate::status::words;

/// The settings travel with each status, so further openings are left out.
const OPENINGS_MAX: usize = 300;
/// An open range of this many UDP ports is taken for the ports of the audio, which are in use only during calls.
const MEDIA_PORTS_MIN: u16 = 100;

/// A range of TCP or UDP ports.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Ports {
    pub is_udp: bool,
    pub first: u16,
    pub last: u16,
}

impl Ports {
    fn covers(self, other: Self) -> bool {
        self.is_udp == other.is_udp && self.first <= other.first && other.last <= self.last
    }
}

impl fmt::Display for Ports {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let protocol = if self.is_udp { "UDP" } else { "TCP" };
        match self.first == self.last {
            true => write!(out, "{protocol} port {}", self.first),
            false => write!(out, "{protocol} ports {} to {}", self.first, self.last),
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Firewall {
    refuses_by_default: bool,
    /// The ports that a rule accepts, each with one source. That is empty if the rule has none.
    open: BTreeSet<(Ports, String)>,
    /// The ports that a rule refuses to everybody.
    refused: BTreeSet<Ports>,
}

/// Returns the values of an option: one word, a list with commas, or a set in braces.
fn values<'a>(words: &[&'a str], options: &[&str]) -> Vec<&'a str> {
    let position = words.iter().position(|word| options.contains(word));
    let rest = position.map_or(&[][..], |at| &words[at + 1..]);
    let count = match rest.first() {
        Some(&"{") => rest.iter().position(|word| *word == "}").unwrap_or(0),
        _ => rest.len().min(1),
    };
    let all = rest[..count].iter().flat_map(|word| word.split(','));
    all.filter(|value| !["", "{"].contains(value)).collect()
}

fn ports_of(words: &[&str]) -> Vec<Ports> {
    let mut found = Vec::new();
    for range in values(words, &["dport", "--dport", "--dports"]) {
        let (first, last) = range.split_once(['-', ':']).unwrap_or((range, range));
        for (protocol, is_udp) in [("tcp", false), ("udp", true)] {
            if let (Ok(first), Ok(last)) = (first.parse(), last.parse())
                && words.iter().any(|word| word.trim_end_matches(',') == protocol)
            {
                found.push(Ports { is_udp, first, last });
            }
        }
    }
    found
}

impl Firewall {
    /// Adds the output of `nft --stateless list ruleset` or of `iptables-save`.
    pub fn add(&mut self, rules: &str) {
        let mut is_input = false;
        for line in rules.lines() {
            let words: Vec<&str> = line.split_whitespace().collect();
            match words[..] {
                ["chain", name, ..] => is_input = name.ends_with("INPUT"),
                ["type", "filter", "hook", "input", ..] => {
                    is_input = true;
                    self.refuses_by_default |= words.contains(&"drop;");
                }
                [":INPUT", "DROP", ..] | ["-A", "INPUT", "-j", "DROP" | "REJECT", ..] => self.refuses_by_default = true,
                ["drop" | "reject", ..] | ["counter", "drop" | "reject", ..] => self.refuses_by_default |= is_input,
                _ => self.add_rule(&words),
            }
        }
    }

    fn add_rule(&mut self, words: &[&str]) {
        let has = |wanted: &[&str]| words.iter().any(|word| wanted.contains(word));
        let mut sources = values(words, &["saddr", "-s"]);
        if has(&["!", "!="]) {
            return;
        }
        if has(&["accept", "ACCEPT"]) {
            if sources.is_empty() {
                sources.push("");
            }
            for ports in ports_of(words) {
                let room = OPENINGS_MAX - self.open.len();
                let sources = sources.iter().take(room).map(|source| source.trim_end_matches("/32"));
                self.open.extend(sources.map(|source| (ports, source.to_owned())));
            }
        } else if has(&["drop", "reject", "DROP", "REJECT"]) {
            // Any further condition, such as a source, a rate or a text, spares most phones.
            let is_plain = |word: &&str| {
                word.starts_with(|first: char| {
                    first.is_ascii_digit() || first.is_ascii_uppercase() || "{}".contains(first)
                }) || word.starts_with("icmp")
                    || "-A -j -m -p --dport --dports --reject-with counter dport drop multiport reject tcp udp"
                        .split(' ')
                        .any(|plain| plain == *word)
            };
            if words.iter().all(is_plain) {
                let room = OPENINGS_MAX - self.refused.len();
                self.refused.extend(ports_of(words).into_iter().take(room));
            }
        }
    }

    /// Returns the sources that reach these ports. An empty one stands for all.
    fn sources(&self, ports: Ports) -> BTreeSet<&str> {
        let openings = self.open.iter().filter(|(open, _)| open.covers(ports));
        let mut sources: BTreeSet<&str> = openings.map(|(_, source)| source.as_str()).collect();
        if !self.refuses_by_default && !self.refused.iter().any(|refused| refused.covers(ports)) {
            sources.insert("");
        }
        sources
    }
}

impl Server<'_> {
    pub(super) fn closed_ports(self, reference: Server<'_>) -> Option<Difference> {
        let own = self.settings.firewall.as_ref()?;
        let theirs = reference.settings.firewall.as_ref()?;
        let is_media = |ports: &Ports| ports.is_udp && ports.last.saturating_sub(ports.first) >= MEDIA_PORTS_MIN;
        let mut needed = reference.settings.pbx_ports.clone();
        needed.extend(theirs.open.iter().map(|(ports, _)| *ports).filter(is_media));
        needed.retain(|ports| {
            let admitted = own.sources(*ports);
            !admitted.contains("") && !theirs.sources(*ports).is_subset(&admitted)
        });
        let ports = words::list(&Vec::from_iter(needed.iter().map(Ports::to_string)));
        (!needed.is_empty()).then(|| Difference {
            key: format!("firewall {} {ports}", self.name),
            what: format!("its firewall does not open {ports} as that of {} does", reference.name),
            advice: format!("Give {} the same rules for those ports.", self.name),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::super::Settings;
    use super::*;

    const NFT: &str = "table inet firewalld {
        chain filter_INPUT {
            type filter hook input priority filter + 10; policy accept;
            jump filter_INPUT_ZONES
            reject with icmpx admin-prohibited
        }
        chain filter_IN_public_allow {
            tcp dport 22 accept\n";
    const IPTABLES: &str = "*filter\n:INPUT DROP [0:0]\n";

    fn closed(own: &str, theirs: &str) -> String {
        let [own, theirs] = [own, theirs].map(|rules| {
            let mut firewall = Firewall::default();
            firewall.add(rules);
            let sip = |is_udp| Ports {
                is_udp,
                first: 5060,
                last: 5060,
            };
            Settings {
                firewall: Some(firewall),
                pbx_ports: [true, false].map(sip).into(),
                ..Settings::default()
            }
        });
        let [own, theirs] = [("n2", &own), ("n1", &theirs)].map(|(name, settings)| Server { name, settings });
        own.closed_ports(theirs)
            .map_or(String::new(), |found| found.key.replace("firewall n2 ", ""))
    }

    #[test]
    fn a_port_is_closed_only_if_fewer_sources_reach_it() {
        let nft = |rules: &str| format!("{NFT}{rules}");
        let iptables = |rules: &str| format!("{IPTABLES}{rules}");
        let both = nft("meta l4proto { tcp, udp } th dport { 80, 5060-5061 } accept");
        let of_trunk =
            iptables("-A ufw-user-input -s 192.0.2.1/32 -p udp -m multiport --dports 80,5060:5061 -j ACCEPT");
        for (own, theirs, expected) in [
            ("", &*both, ""),
            (&both, "", ""),
            (NFT, NFT, ""),
            (NFT, "", "TCP port 5060 and UDP port 5060"),
            (&nft("udp dport 5060 accept"), &both, "TCP port 5060"),
            (
                &nft("ip saddr { 192.0.2.1, 192.0.2.2 } udp dport 5060 accept"),
                &of_trunk,
                "",
            ),
            (
                &nft("ip saddr 192.0.2.2 udp dport 5060 accept"),
                &of_trunk,
                "UDP port 5060",
            ),
            (NFT, &nft("udp dport 10000-20000 accept"), "UDP ports 10000 to 20000"),
            ("-A INPUT -p udp -m udp --dport 5060 -j DROP", "", "UDP port 5060"),
            ("udp dport 5060 counter drop", "", "UDP port 5060"),
            ("ip saddr 192.0.2.9 udp dport 5060 drop", "", ""),
            (
                "-A INPUT -p udp --dport 5060 -m string --string scanner -j DROP",
                "",
                "",
            ),
            ("chain f2b {\ndrop\n}", "", ""),
        ] {
            assert_eq!(closed(own, theirs), expected, "{own} against {theirs}");
        }
    }
}
