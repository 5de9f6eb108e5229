//! Compares what two servers' firewalls do with the PBX's ports.
//!
//! It reads the rules in the kernel, as `nft list ruleset` and `iptables-save` print them, so it does not matter which
//! tool has made them. It does not follow the jumps between chains. A port counts as closed if a rule
//! refuses it to everybody, or if the firewall refuses by default and no rule opens it to the same sources.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::{IpAddr, Ipv4Addr};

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

/// The words of a rule that has no condition besides its protocol, ports, sources and interface.
const PLAIN_WORDS: &str = "-A -i -j -m -p -s --dport --dports --reject-with accept counter dport drop iif iifname ip ip6 \
                           l4proto meta multiport reject saddr tcp th udp";

/// The elements of nftables' named sets.
type Sets<'a> = BTreeMap<&'a str, Vec<&'a str>>;

fn sets_in(rules: &str) -> Sets<'_> {
    let mut sets = Sets::new();
    for definition in rules.split("\tset ").skip(1) {
        let (head, _) = definition.split_once('}').unwrap_or_default();
        let (_, elements) = head.split_once("elements = {").unwrap_or_default();
        let name = head.split(' ').next().unwrap_or_default();
        sets.insert(
            name,
            elements
                .split(',')
                .filter_map(|element| element.split_whitespace().next())
                .collect(),
        );
    }
    sets
}

/// One rule, without its comment and what it logs.
struct Rule<'a> {
    words: Vec<&'a str>,
    sets: &'a Sets<'a>,
}

impl<'a> Rule<'a> {
    fn has(&self, wanted: &[&str]) -> bool {
        self.words
            .iter()
            .any(|word| wanted.contains(&word.trim_end_matches(',')))
    }

    /// Returns the values of an option: one word, a list with commas, a set in braces or a named set.
    fn values(&self, options: &[&str]) -> Vec<&'a str> {
        let position = self.words.iter().position(|word| options.contains(word));
        let rest = position.map_or(&[][..], |at| &self.words[at + 1..]);
        if let Some(elements) = rest.first().and_then(|word| self.sets.get(word.strip_prefix('@')?)) {
            return elements.clone();
        }
        let count = match rest.first() {
            Some(&"{") => rest.iter().position(|word| *word == "}").unwrap_or(0),
            _ => rest.len().min(1),
        };
        let all = rest[..count].iter().flat_map(|word| word.split(','));
        all.filter(|value| !["", "{"].contains(value)).collect()
    }

    fn is_plain(&self) -> bool {
        let mut previous = "";
        self.words.iter().all(|word| {
            let is_value = ["-A", "-i", "-j", "-s", "--reject-with", "iif", "iifname", "saddr"].contains(&previous)
                || word.starts_with(|first: char| first.is_ascii_digit() || "{}@".contains(first));
            previous = word;
            is_value || PLAIN_WORDS.split(' ').any(|plain| plain == word.trim_end_matches(','))
        })
    }

    /// A plain rule without ports applies to all of them.
    fn ports(&self) -> Vec<Ports> {
        let options = ["dport", "--dport", "--dports"];
        let ranges = if self.is_plain() && !self.has(&options) {
            vec!["0-65535"]
        } else {
            self.values(&options)
        };
        let mut found = Vec::new();
        for range in ranges {
            let (first, last) = range.split_once(['-', ':']).unwrap_or((range, range));
            for (protocol, is_udp) in [("tcp", false), ("udp", true)] {
                if let (Ok(first), Ok(last)) = (first.parse(), last.parse())
                    && (self.has(&[protocol]) || !self.has(&["tcp", "udp"]))
                {
                    found.push(Ports { is_udp, first, last });
                }
            }
        }
        found
    }
}

/// Returns true if a rule for the source `outer` admits every address of `inner`. An empty source stands for all.
fn includes(outer: &str, inner: &str) -> bool {
    let network = |text: &str| {
        let (address, prefix) = text.split_once('/').unwrap_or((text, "32"));
        Some((address.parse::<Ipv4Addr>().ok()?.to_bits(), prefix.parse::<u32>().ok()?))
    };
    let is_within = |((outer, shorter), (inner, longer)): ((u32, u32), (u32, u32))| {
        shorter <= longer && (outer ^ inner).leading_zeros() >= shorter
    };
    outer.is_empty() || outer == inner || network(outer).zip(network(inner)).is_some_and(is_within)
}

impl Firewall {
    /// Adds the output of `nft --stateless list ruleset` or of `iptables-save`. The rules for the addresses of the
    /// `nodes` are left out, because each server has others. So are the tables of the IP version that `vip` lacks.
    pub fn add(&mut self, rules: &str, nodes: &[IpAddr], vip: IpAddr) {
        let sets = sets_in(rules);
        let mut chain = String::new();
        let mut is_other_version = false;
        // No packet reaches the rules after one that refuses all.
        let mut has_chain_ended = false;
        for line in rules.lines() {
            // A quoted text is a comment, the prefix of a log line, or the name of an interface.
            let unquoted = line
                .split('"')
                .enumerate()
                .map(|(at, part)| if at % 2 == 0 || part == "lo" { part } else { "0" });
            let mut words: Vec<&str> = unquoted.flat_map(str::split_whitespace).collect();
            words.retain(|word| !["comment", "--comment", "log", "prefix"].contains(word));
            // The text after `reject` says how the packet is refused.
            words.truncate(
                words
                    .iter()
                    .position(|word| *word == "reject")
                    .map_or(words.len(), |at| at + 1),
            );
            match words[..] {
                ["table", family, ..] => is_other_version = family == if vip.is_ipv4() { "ip6" } else { "ip" },
                [start @ ("chain" | "-A"), name, ..] | [start @ "type", _, "hook", name, ..] => {
                    has_chain_ended &= start == "-A" && name.eq_ignore_ascii_case(&chain);
                    chain = name.to_lowercase();
                }
                [":INPUT", "DROP", ..] => self.refuses_by_default = true,
                _ => {}
            }
            let rule = Rule { words, sets: &sets };
            let is_other_chain = ["output", "forward", "fwd", "routing"]
                .iter()
                .any(|name| chain.contains(name));
            if is_other_version || is_other_chain || has_chain_ended || rule.has(&["!", "!=", "lo"]) {
                continue;
            }
            let is_input = ["input", "filter_input"].contains(&chain.as_str());
            if rule.has(&["accept", "ACCEPT"]) {
                self.add_opening(&rule, is_input || chain == "ufw-user-input", nodes);
            } else if rule.has(&["drop;"]) {
                self.refuses_by_default |= is_input;
            } else if rule.has(&["drop", "reject", "DROP", "REJECT"]) && rule.is_plain() && !rule.has(&["saddr", "-s"])
            {
                if rule.has(&["dport", "--dport", "--dports"]) {
                    let room = OPENINGS_MAX - self.refused.len();
                    self.refused.extend(rule.ports().into_iter().take(room));
                } else {
                    self.refuses_by_default |= is_input;
                    has_chain_ended = !rule.has(&["-i", "-p", "iif", "iifname", "l4proto"]);
                }
            }
        }
    }

    fn add_opening<'a>(&mut self, rule: &Rule<'a>, is_input: bool, nodes: &[IpAddr]) {
        let host = |text: &'a str| text.trim_end_matches("/32").trim_end_matches("/128");
        let is_node = |text: &&'a str| host(text).parse().is_ok_and(|address| nodes.contains(&address));
        // Phones send to the VIP.
        if rule.has(&["daddr", "-d"]) && rule.values(&["daddr", "-d"]).iter().all(is_node) {
            return;
        }
        let mut sources = rule.values(&["saddr", "-s"]);
        if !rule.has(&["saddr", "-s"]) {
            // Only the packets that another rule has chosen reach a chain that accepts everything.
            if !is_input && !rule.has(&["dport", "--dport", "--dports"]) {
                return;
            }
            sources.push("");
        }
        for source in sources.into_iter().filter(|source| !is_node(source)).map(host) {
            let room = OPENINGS_MAX - self.open.len();
            self.open.extend(
                rule.ports()
                    .into_iter()
                    .take(room)
                    .map(|ports| (ports, source.to_owned())),
            );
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
        let is_media = |ports: &Ports| {
            ports.is_udp && ports.first > 0 && ports.last.saturating_sub(ports.first) >= MEDIA_PORTS_MIN
        };
        let mut needed = reference.settings.pbx_ports.clone();
        needed.extend(theirs.open.iter().map(|(ports, _)| *ports).filter(is_media));
        needed.retain(|ports| {
            let admitted = own.sources(*ports);
            let is_admitted = |source: &&str| admitted.iter().any(|outer| includes(outer, source));
            !theirs.sources(*ports).iter().all(is_admitted)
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
    const BOTH: &str = "TCP port 5060 and UDP port 5060";
    const IPTABLES: &str = "*filter\n:INPUT DROP [0:0]\n";

    fn closed(own: &str, theirs: &str) -> String {
        let [own, theirs] = [own, theirs].map(|rules| {
            let mut firewall = Firewall::default();
            firewall.add(rules, &[[10, 0, 0, 1].into()], [10, 0, 0, 9].into());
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
            (NFT, "", BOTH),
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
            (NFT, &nft("ip saddr 10.0.0.0/24 accept comment \"our LAN\""), BOTH),
            (
                NFT,
                &nft("ip saddr 10.0.0.1 accept\nip saddr 10.0.0.0/24 icmp type echo-request accept"),
                "",
            ),
            (
                NFT,
                &format!("{NFT}udp dport @sip accept\n\tset sip {{\nelements = {{ 80,\n 5060 }}\n}}"),
                "UDP port 5060",
            ),
            (
                "type filter hook input priority 0; policy accept;\nlog prefix \"x \" drop",
                "",
                BOTH,
            ),
            (
                &iptables("-A INPUT -i lo -j ACCEPT\n-A OUTPUT -p udp --dport 5060 -j ACCEPT"),
                "",
                BOTH,
            ),
            (
                &iptables("-A INPUT -m conntrack --ctstate ESTABLISHED -j ACCEPT"),
                "",
                BOTH,
            ),
            (
                "type filter hook input priority 0; policy drop;\niifname \"eth0\" accept",
                "",
                "",
            ),
            ("-A INPUT -j REJECT\n-A INPUT -p udp --dport 5060 -j ACCEPT", "", BOTH),
            (
                "-A INPUT -j REJECT\n-A sip -p udp --dport 5060 -j ACCEPT",
                "",
                "TCP port 5060",
            ),
            (
                &iptables("-A INPUT -d 10.0.0.1/32 -p udp --dport 5060 -j ACCEPT"),
                "",
                BOTH,
            ),
            (
                &iptables("-A INPUT -d 10.0.0.9/32 -p udp --dport 5060 -j ACCEPT"),
                "",
                "TCP port 5060",
            ),
            (
                &nft("table ip6 filter {\nchain INPUT {\nudp dport 5060 accept"),
                "",
                BOTH,
            ),
            (&iptables("-A ufw-user-input -i eth0 -j ACCEPT"), "", ""),
            (&nft("ip saddr 192.0.2.0/24 udp dport 5060 accept"), &of_trunk, ""),
        ] {
            assert_eq!(closed(own, theirs), expected, "{own} against {theirs}");
        }
    }
}
