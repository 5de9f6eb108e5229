//! Checks `[vip]`, including the timing rules that keep the VIP from being on two machines at once.
//!
//! The kernel of the active node keeps the address for up to `valid + KERNEL_SLACK` after its last renewal. The agent
//! renews it only while at least R (`renew_min_lease`) of the lease remains. If the lease ends at time E, the last
//! renewal is therefore at E − R or earlier, and the address is gone by E − R + valid + KERNEL_SLACK.
//!
//! A new owner does not add the address before E + `Vip::wait_after_lease()`, which is that same moment. It also waits
//! while another machine answers for the address, because a busy kernel may remove it later. It skips the wait if the
//! old owner's kernel silences the address with a gate (docs/internals/adr/0030-vip-gate.md).
//!
//! With the defaults, the lease is 50 ms × 19 − 1 % = 940 ms, R = 550 ms and valid = 1 s. The address is then gone at
//! most 750 ms after the lease ends. The settings must satisfy these inequalities:
//! - Safety: valid + KERNEL_SLACK > R. Otherwise the wait would be clamped to zero, and the argument above would not
//!   hold.
//! - Safety: the slack must also cover the drift between the two machines' clocks during `valid`.
//! - Liveness: R must be less than the lease that remains when a renewal is due on a healthy cluster. Otherwise the
//!   address would never be renewed (`renew_min_lease_limit`).
//! - Liveness: a lifetime must span at least three renewals, so that one late renewal does not drop the address.

use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use toml::Value;

use crate::check::is_word;
use crate::document::{Document, shorten};
use crate::quantity::to_ms;
use crate::units::sip_target;
use crate::{KERNEL_SLACK, Node, Priorities, SipTarget, Timers, Vip, VipAddress, VipCommands, network, raw, types};

/// The maximum number of addresses, including `vip.address`.
pub const VIPS_MAX: usize = 16;

/// The maximum time by which the kernel exceeds an address's lifetime. It rounds the expiry up by less than 250 ms.
const KERNEL_OVERSHOOT_MAX: Duration = Duration::from_millis(250);

/// Returns how much of the lease is certain to remain when a renewal is due on a healthy cluster. R must be below this
/// limit.
///
/// A lease counts from the sending of a heartbeat. The next heartbeat is sent one heartbeat interval later, and its
/// answer may take one tick. A renewal that comes just before that answer is repeated `renew_every` later. The limit is
/// therefore lease − heartbeat_ticks × tick − tick − renew_every, or 940 − 100 − 50 − 200 = 590 ms with the defaults.
pub fn renew_min_lease_limit(timers: &Timers, renew_every: Duration) -> Duration {
    let answered = timers.tick * (timers.heartbeat_ticks + 1);
    timers.lease().saturating_sub(answered).saturating_sub(renew_every)
}

/// A violated inequality: the key, the expected value and the actual value.
type Broken = (&'static str, String, String);

/// Checks the inequalities that this module's documentation lists.
pub(crate) fn arithmetic(vip: &Vip, timers: &Timers) -> Result<(), Broken> {
    let (valid, renew_every, least) = (vip.valid, vip.renew_every, vip.renew_min_lease);
    let ms = |duration| format!("{} ms", to_ms(duration));
    if renew_every * 3 > valid {
        let what = format!("at most {}, which is a third of valid_s", ms(valid / 3));
        return Err(("vip.renew_every_ms", what, ms(renew_every)));
    }
    let room = KERNEL_SLACK - KERNEL_OVERSHOOT_MAX;
    if valid * timers.drift_permille / 1000 > room {
        let what = format!(
            "at most {}, so that two clocks cannot drift apart by more than {} during vip.valid_s",
            room.as_millis() * 1000 / valid.as_millis(),
            ms(room)
        );
        return Err(("timers.drift_permille", what, timers.drift_permille.to_string()));
    }
    if valid + KERNEL_SLACK <= least {
        let what = format!(
            "less than {}, the longest lifetime of the VIP",
            ms(valid + KERNEL_SLACK)
        );
        return Err(("vip.renew_min_lease_ms", what, ms(least)));
    }
    let limit = renew_min_lease_limit(timers, renew_every);
    if least >= limit {
        let what = format!(
            "less than {} (lease {} − heartbeat {} − tick {} − renew_every_ms {}), or a higher timers.election_ticks",
            ms(limit),
            to_ms(timers.lease()),
            to_ms(timers.tick * timers.heartbeat_ticks),
            to_ms(timers.tick),
            to_ms(renew_every),
        );
        let got = format!("{}, with which the VIP would never be renewed", ms(least));
        return Err(("vip.renew_min_lease_ms", what, got));
    }
    Ok(())
}

pub(crate) fn check(
    document: &Document,
    raw: raw::Vip,
    nodes: &[Node],
    priorities: Priorities,
    timers: &Timers,
) -> Vip {
    let what = "an IP address with its network's prefix, such as \"10.0.0.130/24\"";
    let address = document.required("vip.address", raw.address, what, parse);
    // A named interface may be in a network that the nodes do not use for replication.
    let needs_nodes_network = raw.interface.is_none() && document.is_valid("vip.interface");
    let servers = nodes
        .iter()
        .zip(priorities.of_nodes)
        .filter(|(_, priority)| needs_nodes_network && *priority > 0);
    let servers = Vec::from_iter(servers.map(|(node, _)| node));
    if let Some((what, got)) = address.and_then(|address| conflict(address, nodes, &servers)) {
        document.reject("vip.address", what, got);
    }
    let (address, prefix) = address.unwrap_or((Ipv4Addr::UNSPECIFIED.into(), 32));
    let default = Vip::new(address, prefix);
    let what = "the name of a network interface, such as \"eth0\"";
    let interface = document.optional("vip.interface", raw.interface, what, interface_name);
    let commands = VipCommands {
        acquire: command(document, "vip.acquire", raw.acquire),
        release: command(document, "vip.release", raw.release),
        check: command(document, "vip.check", raw.check),
        timeout: document.millis(
            "vip.command_timeout_ms",
            raw.command_timeout_ms,
            default.commands.timeout,
            100..=120_000,
        ),
        attempts: document.number(
            "vip.command_attempts",
            raw.command_attempts,
            default.commands.attempts,
            1..=20,
        ),
    };
    if commands.acquire.is_empty() && !commands.check.is_empty() && document.is_valid("vip.acquire") {
        document.reject(
            "vip.check",
            "this key only together with vip.acquire",
            "no such command",
        );
    }
    let ms = |name: &str, value, default, range| document.millis(&format!("vip.{name}"), value, default, range);
    let vip = Vip {
        interface,
        // `KERNEL_SLACK` was measured for lifetimes of up to 3 s. A shorter lifetime lets a new owner start sooner.
        valid: Duration::from_secs(document.number("vip.valid_s", raw.valid_s, 1, 1..=3)),
        renew_every: ms("renew_every_ms", raw.renew_every_ms, default.renew_every, 10..=1000),
        renew_min_lease: ms(
            "renew_min_lease_ms",
            raw.renew_min_lease_ms,
            default.renew_min_lease,
            1..=60_000,
        ),
        additional: additional(document, &raw.additional_addresses.unwrap_or_default(), address, nodes),
        gate: raw.gate.unwrap_or(default.gate),
        probe: raw.probe.unwrap_or(default.probe),
        commands,
        reach: reach(document, raw.reach),
        ..default
    };
    let inputs = ["timers", "vip.valid_s", "vip.renew_every_ms", "vip.renew_min_lease_ms"];
    if inputs.iter().all(|key| document.is_valid(key))
        && let Err((key, what, got)) = arithmetic(&vip, timers)
    {
        document.reject(key, what, got);
    }
    vip
}

/// An address with a host prefix has no network of its own, so a router or an API must move it.
pub fn is_routed(address: IpAddr, prefix: u8) -> bool {
    prefix == network::width(address)
}

impl Vip {
    /// Returns all addresses, beginning with `address`.
    pub fn addresses(&self) -> Vec<VipAddress> {
        let first = VipAddress {
            address: self.address,
            prefix: self.prefix,
            interface: self.interface.clone(),
        };
        std::iter::once(first).chain(self.additional.iter().cloned()).collect()
    }

    pub fn has_address(&self, address: IpAddr) -> bool {
        self.address == address || self.additional.iter().any(|other| other.address == address)
    }
}

/// Writes `ADDRESS/PREFIX`.
impl std::fmt::Display for VipAddress {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(out, "{}/{}", self.address, self.prefix)
    }
}

fn additional(document: &Document, texts: &[String], first: IpAddr, nodes: &[Node]) -> Vec<VipAddress> {
    const KEY: &str = "vip.additional_addresses";
    const FORM: &str = "a list of addresses with a prefix and optionally an interface, such as \
                        [\"fd00::130/64\", \"192.168.5.10/24 dev eth1\"]";
    document.describe(KEY, FORM);
    if texts.len() >= VIPS_MAX {
        document.reject(KEY, format!("at most {} addresses", VIPS_MAX - 1), texts.len());
        return Vec::new();
    }
    let mut accepted: Vec<VipAddress> = Vec::new();
    for text in texts {
        let Some(vip) = parse_additional(text) else {
            document.reject(KEY, FORM, format!("{:?}", shorten(text)));
            continue;
        };
        if vip.address == first || accepted.iter().any(|other| other.address == vip.address) {
            document.reject(KEY, "each address once", format!("{} twice", vip.address));
        } else if let Some((_, got)) = conflict((vip.address, vip.prefix), nodes, &[]) {
            document.reject(KEY, "a free address", got);
        } else {
            accepted.push(vip);
        }
    }
    accepted
}

/// Parses `ADDRESS/PREFIX` or `ADDRESS/PREFIX dev INTERFACE`.
fn parse_additional(text: &str) -> Option<VipAddress> {
    let ((address, prefix), interface) = match text.split_whitespace().collect::<Vec<_>>()[..] {
        [address] => (parse(address)?, None),
        [address, "dev", name] => (parse(address)?, Some(interface_name(name)?)),
        _ => return None,
    };
    Some(VipAddress {
        address,
        prefix,
        interface,
    })
}

/// An entry of `vip.reach`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ReachTarget {
    /// A host name or an IP address that must answer pings.
    Ping(String),
    /// A server that must answer SIP OPTIONS.
    Sip(SipTarget),
    /// A command that must exit with 0.
    Command(Vec<String>),
}

impl ReachTarget {
    fn from_toml(value: &Value) -> Option<Self> {
        let Some(text) = value.as_str() else {
            let words: Vec<String> = value.clone().try_into().ok()?;
            return is_command(&words).then_some(Self::Command(words));
        };
        // A name needs a letter, so that a mistyped address is refused.
        let is_name = |host: &str| {
            is_word(host, 253, |c| c.is_ascii_alphanumeric() || ".-".contains(c)) && host.contains(char::is_alphabetic)
        };
        match text.split_once(':')? {
            ("ping", host) if is_name(host) || host.parse::<IpAddr>().is_ok() => Some(Self::Ping(host.to_owned())),
            ("sip", target) => sip_target(target).map(Self::Sip),
            _ => None,
        }
    }

    pub(crate) fn to_toml(&self) -> Value {
        match self {
            Self::Ping(host) => format!("ping:{host}").into(),
            Self::Sip(target) => format!("sip:{target}").into(),
            Self::Command(words) => words.clone().into(),
        }
    }
}

fn reach(document: &Document, value: Option<Value>) -> Vec<ReachTarget> {
    const TARGETS_MAX: usize = 16;
    const FORM: &str = "a list of targets, such as [\"ping:10.0.5.1\", \"sip:udp:trunk.example.com:5060\", \
                        [\"/usr/local/bin/check\", \"argument\"]]";
    let refuse = |value: &Value| document.reject("vip.reach", FORM, types::describe(value));
    let mut targets = Vec::new();
    match value {
        Some(Value::Array(list)) if list.len() > TARGETS_MAX => {
            document.reject("vip.reach", format!("at most {TARGETS_MAX} targets"), list.len());
        }
        Some(Value::Array(list)) => {
            for value in &list {
                match ReachTarget::from_toml(value) {
                    Some(target) => targets.push(target),
                    None => refuse(value),
                }
            }
        }
        Some(other) => refuse(&other),
        None => {}
    }
    targets
}

fn is_command(words: &[String]) -> bool {
    words.first().is_some_and(|program| program.starts_with('/')) && !words.iter().any(|word| word.contains('\0'))
}

fn interface_name(name: &str) -> Option<String> {
    let is_name = (1..=15).contains(&name.len()) && !name.contains(|c: char| c == '/' || c.is_whitespace());
    is_name.then(|| name.to_owned())
}

fn command(document: &Document, key: &str, words: Option<Vec<String>>) -> Vec<String> {
    const FORM: &str =
        "a program's absolute path and its arguments, such as [\"/usr/local/bin/move-address\", \"acquire\"]";
    document.describe(key, FORM);
    let Some(words) = words else { return Vec::new() };
    if is_command(&words) {
        return words;
    }
    document.reject(key, FORM, shorten(&format!("{words:?}")));
    Vec::new()
}

/// Returns why an address cannot be the VIP of these nodes, as the expected and the actual value. Its network must
/// contain the `neighbours`, unless it is routed.
fn conflict((address, prefix): (IpAddr, u8), nodes: &[Node], neighbours: &[&Node]) -> Option<(&'static str, String)> {
    const FREE: &str = "a free address in the nodes' network";
    let mut nodes = nodes.iter().filter(|node| !node.address.is_unspecified());
    if let Some(node) = nodes.find(|node| node.address == address) {
        return Some((FREE, format!("{address}, which is the static address of {}", node.name)));
    }
    let is_outside = |node: &&&Node| {
        !node.removed && !node.address.is_unspecified() && !network::same_network(address, prefix, node.address)
    };
    if let Some(Node {
        name, address: other, ..
    }) = neighbours
        .iter()
        .find(is_outside)
        .filter(|_| !is_routed(address, prefix))
    {
        let what = "a network that contains all three nodes, unless the other has priority 0, the VIP is routed (/32 or /128) or vip.interface is set";
        return Some((
            what,
            format!("{address}/{prefix}, which is outside the network of {name} ({other})"),
        ));
    }
    let is_unusable = network::is_reserved(address, prefix) || !network::can_be_bound(address);
    is_unusable.then(|| (FREE, format!("{address}/{prefix}, which no machine can have")))
}

/// Parses `ADDRESS/PREFIX`.
fn parse(text: &str) -> Option<(IpAddr, u8)> {
    let (address, prefix) = text.split_once('/')?;
    let (address, prefix): (IpAddr, u8) = (address.parse().ok()?, prefix.parse().ok()?);
    (1..=network::width(address))
        .contains(&prefix)
        .then_some((address, prefix))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn ms(range: std::ops::Range<u64>) -> impl Strategy<Value = Duration> {
        range.prop_map(Duration::from_millis)
    }

    #[test]
    fn the_defaults_keep_the_inequality() {
        let vip = Vip::new("10.0.0.130".parse().unwrap(), 24);
        arithmetic(&vip, &Timers::default()).unwrap();
        assert_eq!(to_ms(renew_min_lease_limit(&Timers::default(), vip.renew_every)), 590);
        assert_eq!(to_ms(vip.wait_after_lease()), 750);
    }

    proptest! {
        // The check under test refuses many of the generated cases, so the limit on rejected cases is raised.
        #![proptest_config(ProptestConfig { max_global_rejects: 100_000, ..ProptestConfig::default() })]
        /// Checks two properties of all accepted settings. An address that is renewed at the last permitted moment
        /// expires before the new owner may add it, even if the old owner's kernel is late and its clock is as slow as
        /// allowed. A renewal that is due on a healthy cluster is permitted.
        #[test]
        fn accepted_timers_never_leave_two_addresses(
            (tick, renew_every, renew_min_lease) in (ms(10..1000), ms(10..1000), ms(1..2500)),
            (heartbeat_ticks, election_ticks, drift_permille) in (1u32..10, 5u32..100, 1u32..=100),
            seconds in 1u64..=3,
        ) {
            let timers = Timers { tick, heartbeat_ticks, election_ticks, drift_permille, ..Timers::default() };
            let valid = Duration::from_secs(seconds);
            let vip =
                Vip { valid, renew_every, renew_min_lease, ..Vip::new("10.0.0.130".parse().unwrap(), 24) };
            prop_assume!(election_ticks > 3 * heartbeat_ticks);
            prop_assume!(arithmetic(&vip, &timers).is_ok());
            let lease_end = timers.lease();
            let last_renewal = lease_end - vip.renew_min_lease;
            let slow = vip.valid + KERNEL_OVERSHOOT_MAX + vip.valid * drift_permille / 1000;
            prop_assert!(last_renewal + slow <= lease_end + vip.wait_after_lease());
            let answered = tick * (heartbeat_ticks + 1);
            prop_assert!(lease_end - answered - renew_every > vip.renew_min_lease);
            prop_assert!(lease_end < tick * election_ticks);
            prop_assert!(renew_every * 3 <= vip.valid);
        }
    }
}
