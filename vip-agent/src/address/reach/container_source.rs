//! Keeps the VIP as the source of IPv4 traffic that would be masqueraded: that of containers on a bridge network, and the
//! PBX's own behind a firewall such as FreePBX's.
//!
//! Masquerading takes the node's address, so nftables rules translate that traffic first. They match the realm of the
//! VIP's routes, a tag that nftables calls `rt classid`. The kernel deletes those routes with the VIP. The rules
//! therefore have no effect on a node without the VIP, even if the agent is dead, and can stay in place on every node.

use std::time::Duration;

use crate::netlink::{Survey, dump, realm};
use crate::pbx::probes::run;
use crate::pbx::units::Environment;

const TABLE: &str = "holdfast";
const NFT_WITHIN: Duration = Duration::from_secs(5);
/// After a failure, the same rules are tried again only after this many calls of `repair`.
const BACKOFF: u32 = 10;

#[derive(Default)]
pub(super) struct ContainerSource {
    /// The rules that were last loaded or tried.
    rules: Vec<String>,
    error: Option<String>,
    /// How many calls of `repair` remain until the rules are tried again after a failure.
    skip: u32,
}

impl ContainerSource {
    /// Loads the rules if they are needed and missing. Returns why the PBX has to do without them.
    pub(super) async fn repair(&mut self, survey: &Survey) -> Option<String> {
        let forwards = || std::fs::read("/proc/sys/net/ipv4/ip_forward").is_ok_and(|setting| setting != b"0\n");
        let has_containers = !survey.container_interfaces.is_empty() && forwards();
        let rules = rules(survey, has_containers);
        // A NAT rule turns on connection tracking, which other machines should not pay for.
        if rules.is_empty() || !(has_containers || has_other_nat()) {
            return None;
        }
        self.skip = self.skip.saturating_sub(1);
        let may_be_missing = || self.error.is_some() || count_loaded() != Some(rules.len());
        if rules != self.rules || (self.skip == 0 && may_be_missing()) {
            let script = format!(
                "add table ip {TABLE}; delete table ip {TABLE}; table ip {TABLE} {{ chain container_source {{ \
                 type nat hook postrouting priority 99; {} }}; }}",
                rules.concat()
            );
            let loaded = run(&["nft".to_owned(), script], &Environment::default(), NFT_WITHIN).await;
            self.skip = if loaded.is_ok() { 0 } else { BACKOFF };
            self.rules = rules;
            self.error = loaded.err().map(|error| error.sentence());
        }
        // Docker has NAT rules also while no container needs them.
        let is_needed = !has_containers || survey.container_interfaces.iter().any(|interface| interface.has_link);
        self.error.clone().filter(|_| is_needed)
    }
}

/// Returns the rules for each IPv4 VIP. That for containers matches what arrives on a bridge or veth interface that is
/// not a VIP's own.
fn rules(survey: &Survey, has_containers: bool) -> Vec<String> {
    let others: String = survey
        .vip_interfaces
        .iter()
        .map(|index| format!("meta iif != {index} "))
        .collect();
    let vips = survey
        .routes
        .vips
        .iter()
        .enumerate()
        .filter(|(_, (vip, _))| vip.is_ipv4());
    let mut rules = Vec::new();
    for (position, (vip, _)) in vips {
        rules.push(format!("ip saddr {vip} rt classid != 0 snat to {vip};"));
        if has_containers {
            let realm = realm(position);
            rules.push(format!(
                r#"meta iifkind {{ "bridge", "veth" }} {others}rt classid {realm} snat to {vip};"#
            ));
        }
    }
    rules
}

/// Returns true if another program has a NAT chain, in nftables or in iptables-legacy.
fn has_other_nat() -> bool {
    const GET_CHAIN: u16 = (libc::NFNL_SUBSYS_NFTABLES << 8 | libc::NFT_MSG_GETCHAIN) as u16;
    const NFTA_CHAIN_TYPE: u16 = 7;
    let is_nat = [&8_u16.to_ne_bytes()[..], &NFTA_CHAIN_TYPE.to_ne_bytes(), b"nat\0"].concat();
    let has = |chain: &[u8], bytes: &[u8]| chain.windows(bytes.len()).any(|window| window == bytes);
    let mut is_found = false;
    // This fails only if the kernel has no nftables, and then no rule could be loaded either.
    let _ = dump(libc::NETLINK_NETFILTER, GET_CHAIN, &[0; 4], |chain| {
        is_found |= has(chain, &is_nat) && !has(chain, TABLE.as_bytes());
    });
    is_found || std::fs::read("/proc/net/ip_tables_names").is_ok_and(|names| has(&names, b"nat\n"))
}

/// Returns the number of rules in the table. It asks the kernel directly, because starting `nft` every second would be
/// expensive.
fn count_loaded() -> Option<usize> {
    const GET_RULE: u16 = (libc::NFNL_SUBSYS_NFTABLES << 8 | libc::NFT_MSG_GETRULE) as u16;
    const NFTA_RULE_TABLE: u16 = 1;
    // The request is a `struct nfgenmsg` and one attribute with the table's name.
    let mut request = vec![libc::NFPROTO_IPV4 as u8, 0, 0, 0];
    request.extend([(4 + TABLE.len() as u16).to_ne_bytes(), NFTA_RULE_TABLE.to_ne_bytes()].concat());
    request.extend(TABLE.as_bytes());
    let mut count = 0;
    dump(libc::NETLINK_NETFILTER, GET_RULE, &request, |_| count += 1).ok()?;
    Some(count)
}
